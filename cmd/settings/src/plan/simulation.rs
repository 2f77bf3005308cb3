//! Three servers take random steps, between changes, edits of their flags, and power cuts.

use std::time::Duration;

use api::cluster_api::cluster_settings::Phase;

use super::tests::{BROKEN, LOCKS_OUT, NOT_FOR_LAST, World};

const SEEDS: u64 = 200;
const EVENTS: usize = 150;
const NAMES: [&str; 2] = ["encrypt", "api-vip"];

fn run(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut world = World::start_with(&["encrypt=a", "encrypt=a", "encrypt=a"]);
    for event in 0..EVENTS {
        let index = random.usize(..3);
        let name = NAMES[random.usize(..NAMES.len())];
        match random.u8(..20) {
            0 | 1 => {
                let value = ["a", "b", BROKEN, LOCKS_OUT, NOT_FOR_LAST][random.usize(..5)];
                // It is refused while another change is under way.
                let _ = world.set(index, &format!("{name}={value}"));
            }
            2 => {
                world.machines[index].flags = if random.bool() { format!("{name}=v{event}") } else { String::new() };
                world.start(index);
            }
            3 => world.machines[index].process = None,
            4 | 5 => world.start(index),
            6 => world.idle += Duration::from_secs(random.u64(..100)),
            _ => {
                world.step(index);
            }
        }
        let mut texts = world.record.settings.values.values().flat_map(|value| &value.texts);
        assert!(!texts.any(|text| text == BROKEN || text == LOCKS_OUT), "seed {seed}: the record has a harmful value");
    }
    (0..3).for_each(|index| world.start(index));
    world.settle();
    for server in world.machines.iter().filter_map(|machine| machine.process.as_ref()) {
        assert!(server.running == world.record.settings.values, "seed {seed}: a server has other settings");
    }
    let has_ended = |phase| matches!(phase, Phase::Applied | Phase::TakenBack);
    assert!(world.record.changes.iter().all(|change| has_ended(change.phase)), "seed {seed}: a change does not end");

    let stamp = world.record.settings.stamp;
    (0..3).for_each(|index| world.start(index));
    world.settle();
    assert_eq!(world.record.settings.stamp, stamp, "seed {seed}: a restart has changed the settings");
}

#[test]
fn servers_end_with_the_same_settings() {
    (0..SEEDS).for_each(run);
}
