//! Runs the detector against a simulated network.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::*;

struct Simulation {
    detector: Detector,
    statuses: Statuses,
    /// Real time, which passes during stalls too.
    now: Duration,
    next_step: Duration,
    /// Added to each pause.
    stall: Duration,
    round_trip: Duration,
    /// For each direction.
    loss_percent: u64,
    drops_pings: bool,
    /// Dead, or partitioned in at least one direction.
    silent: BTreeSet<IpAddr>,
    suspects: Vec<IpAddr>,
    /// Answers, with their times of arrival.
    in_flight: Vec<(Duration, IpAddr)>,
    probes: usize,
    has_avoided: bool,
}

fn ip(number: u8) -> IpAddr {
    [192, 0, 2, number].into()
}

fn targets(count: u8) -> Targets {
    let target = |number: u8| Target {
        address: SocketAddr::new(ip(number), 10250),
        pod_cidrs: format!("10.244.{number}.0/24").parse().ok(),
        is_probed: true,
    };
    (1..=count).map(|number| (format!("n{number}"), target(number))).collect()
}

impl Simulation {
    fn new(peers: u8) -> Simulation {
        let mut detector = Detector::new(Statuses::new());
        detector.set_targets(&targets(peers));
        Simulation {
            detector,
            statuses: Statuses::new(),
            now: Duration::ZERO,
            next_step: Duration::ZERO,
            stall: Duration::ZERO,
            round_trip: Duration::from_millis(1),
            loss_percent: 0,
            drops_pings: false,
            silent: BTreeSet::new(),
            suspects: Vec::new(),
            in_flight: Vec::new(),
            probes: 0,
            has_avoided: false,
        }
    }

    /// Two peers, of which `n1` is avoided.
    fn after_failure() -> Simulation {
        let mut sim = Simulation::new(2);
        sim.run(3_000);
        sim.silent.insert(ip(1));
        assert_eq!(sim.run(3_000), "n1");
        sim
    }

    /// Returns the nodes that are avoided at the end.
    fn run(&mut self, millis: u64) -> String {
        let end = self.now + Duration::from_millis(millis);
        while self.next_step <= end {
            self.now = self.next_step;
            self.step();
        }
        self.now = end;
        avoided(&self.statuses).iter().collect::<Vec<_>>().join(" ")
    }

    fn step(&mut self) {
        if self.detector.needs_suspects() {
            self.detector.suspect(&self.suspects);
        }
        let answers = self.in_flight.iter().filter(|(arrival, _)| *arrival <= self.now).map(|(_, ip)| *ip).collect();
        self.in_flight.retain(|(arrival, _)| *arrival > self.now);
        let step = self.detector.step(&answers);
        assert!(step.probes.len() <= MAX_OPEN_ROUNDS);
        for probe in step.probes {
            self.probes += 1;
            let answers_ping = !self.drops_pings && self.delivers("echo") && self.delivers("reply");
            let answers_tcp = probe.with_tcp && self.delivers("SYN") && self.delivers("ACK");
            if (answers_ping || answers_tcp) && !self.silent.contains(&probe.address.ip()) {
                self.in_flight.push((self.now + self.round_trip, probe.address.ip()));
            }
        }
        if let Some(statuses) = step.statuses {
            self.has_avoided |= !avoided(&statuses).is_empty();
            self.statuses = statuses;
        }
        self.next_step += step.pause.unwrap_or(MIN_INTERVAL) + self.stall;
    }

    fn delivers(&self, packet: &str) -> bool {
        BuildHasherDefault::<DefaultHasher>::new().hash_one((self.probes, packet)) % 100 >= self.loss_percent
    }
}

#[test]
fn silent_node_is_avoided_in_time_but_short_outage_is_ignored() {
    for phase in (0..1_000).step_by(50) {
        for (outage, expected) in [(1_150, ""), (2_400, "n1")] {
            let mut sim = Simulation::new(5);
            sim.run(3_000 + phase);
            sim.silent.insert(ip(1));
            assert_eq!(sim.run(outage), expected, "{phase}");
            sim.silent.clear();
            assert_eq!(sim.run(2_000), expected, "{phase}");
            assert_eq!(sim.run(5_000), "", "{phase}");
        }
    }
}

#[test]
fn healthy_nodes_are_not_avoided_in_an_hour() {
    for (name, mut sim, max_probes_per_peer) in [
        ("idle", Simulation::new(2), 3_601),
        ("2% loss", Simulation { loss_percent: 2, ..Simulation::new(2) }, 3_900),
        ("20% loss", Simulation { loss_percent: 20, ..Simulation::new(2) }, 6_000),
        ("no pings", Simulation { loss_percent: 2, drops_pings: true, ..Simulation::new(2) }, 1_600),
        ("satellite", Simulation { round_trip: Duration::from_millis(700), ..Simulation::new(2) }, 3_000),
        ("stalls", Simulation { loss_percent: 20, stall: Duration::from_secs(3), ..Simulation::new(2) }, 1_200),
    ] {
        sim.run(3_600_000);
        assert!(!sim.has_avoided, "{name}");
        assert!(sim.probes <= 2 * max_probes_per_peer, "{name}: {}", sim.probes);
        sim.silent.insert(ip(1));
        assert_eq!(sim.run(120_000), "n1", "{name}");
    }
}

#[test]
fn node_that_never_answered_is_not_avoided_and_rarely_probed() {
    let mut sim = Simulation { silent: [ip(1)].into(), ..Simulation::new(1) };
    sim.run(600_000);
    assert!(!sim.has_avoided && sim.probes < 20, "{}", sim.probes);
    sim.silent.clear();
    sim.run(61_000);
    assert_eq!(sim.statuses["n1"].health, Health::Responding);
}

#[test]
fn flapping_node_stays_avoided() {
    let mut sim = Simulation::after_failure();
    for _ in 0..20 {
        sim.silent.clear();
        assert_eq!(sim.run(3_000), "n1");
        sim.silent.insert(ip(1));
        assert_eq!(sim.run(1_700), "n1");
    }
}

#[test]
fn restarted_agent_keeps_verdicts_and_catches_up() {
    let mut sim = Simulation::after_failure();
    sim.detector = Detector::new(sim.statuses.clone());
    sim.detector.set_targets(&targets(2));
    assert_eq!(sim.run(5_000), "n1");

    // One node returns and another fails while the agent is down. It then starts without a server.
    sim.silent = [ip(2)].into();
    sim.in_flight.clear();
    sim.detector = Detector::new(sim.statuses.clone());
    assert_eq!(sim.run(2_000), "n2");
}

#[test]
fn avoidance_ends_when_node_is_deleted_moves_or_has_no_endpoints() {
    let target = targets(1)["n1"];
    let moved = Target { address: SocketAddr::new(ip(9), 10250), ..target };
    let unused = Target { is_probed: false, ..target };
    for (changed, once_restored) in [(None, ""), (Some(moved), ""), (Some(unused), "n1")] {
        let mut sim = Simulation::after_failure();
        sim.silent.insert(ip(9));
        sim.detector.set_targets(&changed.into_iter().map(|target| ("n1".to_owned(), target)).collect());
        assert_eq!(sim.run(5_000), "", "{changed:?}");
        sim.detector.set_targets(&targets(1));
        assert_eq!(sim.run(3_000), once_restored, "{changed:?}");
    }
}

#[test]
fn probes_that_were_not_sent_count_for_nothing() {
    let status = Status { target: targets(1)["n1"], health: Health::Responding };
    let mut detector = Detector::new([("n1".to_owned(), status)].into());
    for _ in 0..100 {
        let step = detector.step(&BTreeSet::new());
        assert_eq!(step.statuses, None);
        if step.probes.iter().any(|probe| probe.with_tcp) {
            detector.cancel(ip(1));
        }
    }
}

#[test]
fn large_cluster_keeps_budget_and_probes_suspects_at_once() {
    let mut sim = Simulation::new(250);
    sim.run(10_000);
    sim.probes = 0;
    sim.run(100_000);
    assert_eq!(sim.probes, 100 * ROUNDS_PER_SECOND);

    sim.silent = [ip(7), ip(8)].into();
    sim.suspects = vec![[10, 244, 7, 2].into(), [10, 244, 9, 2].into()];
    assert_eq!(sim.run(1_800), "n7");
    assert_eq!(sim.run(50_000), "n7 n8");
    sim.silent.clear();
    assert_eq!(sim.run(7_000), "");
}
