//! Generates the user's actions from a seed. They are drawn from shuffled decks, so that every kind occurs. Pure.

use fastrand::Rng;

/// The maximum number of applications.
pub const MAX_APPS: usize = 3;
/// Enough to keep a round busy, and few enough to tell which action caused a failure.
const ACTIONS_PER_ROUND: usize = 6;
const MAX_REPLICAS: u64 = 4;
/// Clock offsets in seconds. More than an hour back would precede the validity of the cluster's certificates.
const CLOCK_OFFSETS: &[i32] = &[-1800, 60, 3600, 90_000];

/// An application's index. Its Deployment and Service are both named by [`name`].
pub type App = usize;

pub fn name(app: App) -> String {
    format!("app-{app}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// SIGTERM.
    Stop,
    /// SIGKILL.
    Kill,
}

/// The process whose disk is filled or whose clock is stepped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    Server,
    /// The first node, which has its own disk.
    Node,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Apply {
        app: App,
        replicas: u64,
    },
    Scale {
        app: App,
        replicas: u64,
    },
    DeletePods {
        app: App,
    },
    DeleteApp {
        app: App,
    },
    /// Creates a namespace with an application, and deletes it as soon as that has pods.
    Namespace,
    /// Sends the malformed request with this index.
    Malformed {
        body: usize,
    },
    /// `image rm` of an image that pods use, and `image gc`.
    Images {
        node: usize,
    },
    /// `kubectl delete node` while its agent is running.
    DeleteNode {
        node: usize,
    },
    RestartAgent {
        node: usize,
        mode: StopMode,
    },
    RestartServer {
        mode: StopMode,
    },
    DiskFull {
        victim: Victim,
    },
    /// Offsets the wall clock until the process restarts.
    Clock {
        victim: Victim,
        seconds_ahead: i32,
    },
}

/// Generates one action.
type ActionFactory = fn(&mut Rng, &Size) -> Action;

/// How often each action occurs per deck.
const DECK: &[(ActionFactory, usize)] = &[
    (|rng, _| Action::Apply { app: app(rng), replicas: replicas(rng) }, 3),
    (|rng, _| Action::Scale { app: app(rng), replicas: replicas(rng) }, 3),
    (|rng, _| Action::DeletePods { app: app(rng) }, 2),
    (|rng, _| Action::DeleteApp { app: app(rng) }, 1),
    (|_, _| Action::Namespace, 1),
    (|rng, size| Action::Malformed { body: rng.usize(..size.bodies) }, 8),
    (|rng, size| Action::Images { node: node(rng, size) }, 2),
    (|rng, size| Action::DeleteNode { node: node(rng, size) }, 1),
    (|rng, size| Action::RestartAgent { node: node(rng, size), mode: mode(rng) }, 3),
    (|rng, _| Action::RestartServer { mode: mode(rng) }, 2),
    (|rng, _| Action::DiskFull { victim: victim(rng) }, 1),
    (|rng, _| Action::Clock { victim: victim(rng), seconds_ahead: CLOCK_OFFSETS[rng.usize(..CLOCK_OFFSETS.len())] }, 2),
];

/// The number of nodes and malformed bodies to choose from.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub nodes: usize,
    pub bodies: usize,
}

fn app(rng: &mut Rng) -> App {
    rng.usize(..MAX_APPS)
}

fn node(rng: &mut Rng, size: &Size) -> usize {
    rng.usize(..size.nodes)
}

fn victim(rng: &mut Rng) -> Victim {
    if rng.bool() { Victim::Server } else { Victim::Node }
}

fn replicas(rng: &mut Rng) -> u64 {
    rng.u64(1..=MAX_REPLICAS)
}

fn mode(rng: &mut Rng) -> StopMode {
    if rng.bool() { StopMode::Kill } else { StopMode::Stop }
}

/// An endless sequence of rounds for one seed.
pub struct Rounds {
    rng: Rng,
    size: Size,
    /// The shuffled actions that have not been drawn yet.
    deck: Vec<Action>,
    has_started: bool,
}

impl Rounds {
    pub fn new(seed: u64, size: Size) -> Rounds {
        Rounds { rng: Rng::with_seed(seed), size, deck: Vec::new(), has_started: false }
    }

    fn draw(&mut self) -> Action {
        loop {
            if let Some(action) = self.deck.pop() {
                return action;
            }
            for (make, count) in DECK {
                self.deck.extend((0..*count).map(|_| make(&mut self.rng, &self.size)));
            }
            self.rng.shuffle(&mut self.deck);
        }
    }
}

impl Iterator for Rounds {
    type Item = Vec<Action>;

    /// The first round starts by deploying an application, so that there is something to break.
    fn next(&mut self) -> Option<Vec<Action>> {
        let first = (!self.has_started).then_some(Action::Apply { app: 0, replicas: 3 });
        self.has_started = true;
        let rest: Vec<Action> = (0..ACTIONS_PER_ROUND).map(|_| self.draw()).collect();
        Some(first.into_iter().chain(rest).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_deterministic_and_cover_all_actions() {
        let size = Size { nodes: 3, bodies: 10 };
        let rounds = |seed| Rounds::new(seed, size).take(5).collect::<Vec<_>>();
        assert_eq!(rounds(7), rounds(7));
        assert_ne!(rounds(7), rounds(8));
        let actions: Vec<Action> = rounds(7).concat();
        let deck: usize = DECK.iter().map(|(_, count)| count).sum();
        assert!(actions.len() > deck, "the rounds do not cover a full deck");
        assert!(actions.iter().any(|a| matches!(a, Action::DeleteNode { .. })));
        assert!(actions.iter().any(|a| matches!(a, Action::DiskFull { .. })));
        assert!(actions.iter().any(|a| matches!(a, Action::Clock { .. })));
    }
}
