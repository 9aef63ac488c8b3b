//! Plans drawn from seeds: what they hold and what they never hold.
#![allow(clippy::unwrap_used)]
use super::*;

fn plan_options() -> PlanOptions {
    PlanOptions {
        faults: every_fault(),
        swarm: true,
        workloads: vec!["register".into(), "join".into()],
        fault_phase_ms: 60_000,
        mode: Mode::Isolated,
        object_storage: true,
    }
}

#[test]
fn a_seed_gives_one_plan_and_the_plan_survives_its_file() {
    let plan = draw(7, &plan_options());
    assert_eq!(plan, draw(7, &plan_options()));
    assert_ne!(plan.steps, draw(8, &plan_options()).steps);
    let text = serde_json::to_string(&plan).unwrap();
    assert_eq!(serde_json::from_str::<Plan>(&text).unwrap(), plan);
}

#[test]
fn every_fault_can_be_drawn_alone_and_is_over_before_the_phase() {
    for name in every_fault() {
        for seed in 0..20 {
            let one = PlanOptions {
                faults: vec![name],
                ..plan_options()
            };
            let plan = draw(seed, &one);
            assert!(!plan.steps.is_empty(), "{name}");
            for step in &plan.steps {
                assert_eq!(step.name, name);
                assert!(step.at_ms + step.for_ms <= plan.fault_phase_ms, "{step:?}");
            }
        }
    }
}

#[test]
fn the_name_of_a_fault_is_not_taken_for_another() {
    let swarm = draw(1, &plan_options()).swarm;
    for name in every_fault()
        .into_iter()
        .filter(|name| !name.starts_with("kill-"))
    {
        let (fault, _) = parameters(name, &mut Stream::new(1, "test"), &swarm);
        assert!(!matches!(fault, Fault::Kill { .. }), "{name} became {fault:?}");
    }
}

#[test]
fn pauses_last_from_half_a_lease_to_ten() {
    // The leases are those of the product's profiles.
    for (profile, lease) in [("fast", 100), ("standard", 200), ("relaxed", 800)] {
        let mut swarm = draw(1, &plan_options()).swarm;
        profile.clone_into(&mut swarm.profile);
        let lengths: Vec<u64> = (0..500)
            .map(|seed| parameters("pause-leader", &mut Stream::new(seed, "test"), &swarm).1)
            .collect();
        assert!(
            lengths.iter().all(|ms| (lease / 2..=lease * 10).contains(ms)),
            "{profile}"
        );
        assert!(lengths.iter().any(|ms| *ms < lease), "{profile}");
        assert!(lengths.iter().any(|ms| *ms > lease * 9), "{profile}");
    }
}

#[test]
fn recoveries_are_met_in_their_first_moments() {
    let swarm = draw(1, &plan_options()).swarm;
    for seed in 0..200 {
        for (name, longest) in [("kill-next-leader", 500), ("kill-next-worker", 300)] {
            let after = match parameters(name, &mut Stream::new(seed, "test"), &swarm).0 {
                Fault::KillNextLeader { after_ms } | Fault::KillNextWorker { after_ms, .. } => after_ms,
                other => panic!("{name} became {other:?}"),
            };
            assert!(after <= longest, "{name}: {after} ms");
        }
    }
}

#[test]
fn a_run_without_faults_has_no_steps() {
    let none = PlanOptions {
        faults: Vec::new(),
        ..plan_options()
    };
    assert!(draw(3, &none).steps.is_empty());
}

#[test]
fn groups_and_names_are_expanded_and_others_refused() {
    let names = |list: &[&str]| list.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
    assert_eq!(
        super::super::expand(&names(&["kill-leader", "kill"]))
            .unwrap()
            .len(),
        9
    );
    assert_eq!(
        super::super::expand(&names(&["all"])).unwrap().len(),
        every_fault().len()
    );
    assert!(super::super::expand(&names(&["none"])).unwrap().is_empty());
    assert!(super::super::expand(&names(&["earthquake"])).is_err());
}

/// CI and the recipes of seeded bugs count on it: who asks for some faults by name gets the same plan when others are added.
#[test]
fn plans_of_named_faults_do_not_change_with_the_list_of_all() {
    let steps = |seed: u64, faults: &[&'static str], fault_phase_ms: u64| -> Vec<(u64, u64)> {
        let named = PlanOptions {
            faults: faults.to_vec(),
            swarm: false,
            fault_phase_ms,
            ..plan_options()
        };
        let steps = draw(seed, &named).steps;
        steps.iter().map(|step| (step.at_ms, step.for_ms)).collect()
    };
    assert_eq!(
        steps(227_088, &["power-loss-all"], 12_000)[..3],
        [(1968, 1352), (4631, 213), (5263, 1420)]
    );
    assert_eq!(
        steps(127_116, &["partition-leader", "pause-leader"], 15_000)[..3],
        [(1695, 619), (1863, 1964), (4529, 1833)]
    );
}

#[test]
fn a_run_has_faults_of_one_place_for_checkpoints() {
    let (mut files, mut server) = (0, 0);
    for seed in 0..200 {
        let plan = draw(seed, &plan_options());
        let has = |fits: fn(&str) -> bool| plan.steps.iter().any(|step| fits(&step.name));
        let (damaged, misbehaves) = (has(|name| name == FLIP_CHECKPOINT), has(is_of_server));
        assert!(!damaged || plan.swarm.storage == Storage::File, "{seed}");
        assert!(!misbehaves || plan.swarm.storage == Storage::S3, "{seed}");
        files += u32::from(damaged);
        server += u32::from(misbehaves);
    }
    assert!(files > 5 && server > 50, "{files} and {server} of 200");
}

#[test]
fn faults_of_the_shared_disk_last_for_a_checkpoint() {
    let mut swarm = draw(1, &plan_options()).swarm;
    swarm.checkpoint_ms = 5_000;
    for name in ["disk-full-workers", "fsync-error-worker", "fsync-slow-worker"] {
        for seed in 0..50 {
            let (fault, for_ms) = parameters(name, &mut Stream::new(seed, "test"), &swarm);
            let (Fault::DiskFull { target } | Fault::FsyncError { target, .. }) = &fault else {
                panic!("{name} became {fault:?}");
            };
            assert!(matches!(target, Target::Worker(_)), "{name} of {target:?}");
            assert!(for_ms > swarm.checkpoint_ms, "{name}: {for_ms} ms");
        }
    }
}
