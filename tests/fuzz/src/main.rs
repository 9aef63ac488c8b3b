//! Fuzz targets for the parsers of untrusted and stored bytes. `tests/fuzz/run` runs one under libFuzzer.
//!
//! `FUZZ_TARGET` names the target. Without the feature `libfuzzer` the program passes the files that its arguments name
//! to that target once. The test replays all seeds.
#![cfg_attr(feature = "libfuzzer", no_main)]

mod config;
mod kafka;
mod stored;
mod zookeeper;

/// Panics if the input violates a property.
type FuzzTarget = fn(&[u8]);

/// Each has a folder in `seeds/`.
const TARGETS: [(&str, FuzzTarget); 8] = [
    ("config", config::config),
    ("csv", holdfast_formats::fuzzing::csv),
    ("exchange", holdfast_worker::fuzzing::exchange),
    ("json", holdfast_formats::fuzzing::json),
    ("kafka", kafka::kafka),
    ("state", holdfast_worker::fuzzing::window_state),
    ("stored", stored::stored),
    ("zookeeper", zookeeper::zookeeper),
];

static SELECTED: std::sync::LazyLock<FuzzTarget> = std::sync::LazyLock::new(|| {
    let wanted = std::env::var("FUZZ_TARGET").unwrap_or_default();
    match TARGETS.iter().find(|(name, _)| *name == wanted) {
        Some((_, target)) => *target,
        None => panic!(
            "invalid FUZZ_TARGET '{wanted}'; expected one of {}",
            TARGETS.map(|(name, _)| name).join(", ")
        ),
    }
});

#[cfg(feature = "libfuzzer")]
libfuzzer_sys::fuzz_target!(|input: &[u8]| SELECTED(input));

#[cfg(not(feature = "libfuzzer"))]
fn main() -> std::io::Result<()> {
    for path in std::env::args_os().skip(1) {
        SELECTED(&std::fs::read(path)?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::TARGETS;
    use std::path::Path;

    #[test]
    fn every_seed_and_each_of_its_prefixes_satisfies_its_target() -> std::io::Result<()> {
        let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds");
        assert_eq!(std::fs::read_dir(&seeds)?.count(), TARGETS.len());
        for (name, target) in TARGETS {
            let mut count = 0;
            for entry in std::fs::read_dir(seeds.join(name))? {
                let path = entry?.path();
                println!("{}", path.display());
                let seed = std::fs::read(path)?;
                (0..=seed.len()).for_each(|length| target(&seed[..length]));
                count += 1;
            }
            assert!(count > 0, "{name} has no seeds");
        }
        Ok(())
    }
}
