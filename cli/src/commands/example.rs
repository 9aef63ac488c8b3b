//! `example`: writes out the examples that the binary carries, at the paths that they have in a checkout.

use crate::error::CliError;
use crate::output::console::print;
use holdfast_local::IoContext;
use holdfast_local::exit::Exit;
use std::path::Path;

macro_rules! embedded {
    ($path:literal) => {
        ($path, include_bytes!(concat!("../../../", $path)))
    };
}

static FILES: &[(&str, &[u8])] = &[
    embedded!("examples/flights.sql"),
    embedded!("examples/delays.sql"),
    embedded!("examples/endless.sql"),
    embedded!("examples/cdc/postgres.sh"),
    embedded!("examples/cdc/totals.sql"),
    embedded!("examples/functions/Route.java"),
    embedded!("examples/functions/build.sh"),
    embedded!("examples/functions/java.sql"),
    embedded!("examples/functions/python.sql"),
    embedded!("examples/functions/units.py"),
    embedded!("examples/kafka/filter.sql"),
    embedded!("examples/kafka/interval-join.sql"),
    embedded!("examples/kafka/last-row.sql"),
    embedded!("examples/kafka/lookup.sql"),
    embedded!("examples/kafka/nested.sql"),
    embedded!("examples/kafka/sessions.sql"),
    embedded!("examples/kafka/to-files.sql"),
    embedded!("examples/kafka/to-postgres.sql"),
    embedded!("examples/kafka/top-three.sql"),
    embedded!("examples/kafka/totals.sql"),
    embedded!("examples/kafka/two-jobs.sql"),
    embedded!("examples/kafka/two-sinks.sql"),
    embedded!("examples/kafka/wide-table.sql"),
    embedded!("examples/kafka/window.sql"),
    embedded!("examples/nexmark.sql"),
    embedded!("examples/data/README.md"),
    embedded!("examples/data/flights-2013.csv.gz"),
    embedded!("examples/data/three-days/flights.csv"),
    embedded!("examples/tests/cdc/totals/expected/totals.csv"),
    embedded!("examples/tests/cdc/totals/orders.csv"),
    embedded!("examples/tests/delays/late-flight/expected/carriers.csv"),
    embedded!("examples/tests/delays/late-flight/expected/hourly.csv"),
    embedded!("examples/tests/delays/late-flight/flights.csv"),
    embedded!("examples/tests/delays/out-of-order/expected/carriers.csv"),
    embedded!("examples/tests/delays/out-of-order/expected/hourly.csv"),
    embedded!("examples/tests/delays/out-of-order/flights.csv"),
    embedded!("examples/tests/endless/expected/sales.csv"),
    embedded!("examples/tests/endless/orders.csv"),
    embedded!("examples/tests/flights/expected/departures.csv"),
    embedded!("examples/tests/flights/flights.csv"),
    embedded!("examples/tests/functions/java/expected/routes.csv"),
    embedded!("examples/tests/functions/java/flights.csv"),
    embedded!("examples/tests/functions/python/expected/distances.csv"),
    embedded!("examples/tests/functions/python/flights.csv"),
    embedded!("examples/tests/kafka/filter/expected/heavy_parcels.csv"),
    embedded!("examples/tests/kafka/filter/parcels.csv"),
    embedded!("examples/tests/kafka/interval-join/expected/paid_orders.csv"),
    embedded!("examples/tests/kafka/interval-join/orders.csv"),
    embedded!("examples/tests/kafka/interval-join/payments.csv"),
    embedded!("examples/tests/kafka/last-row/expected/last_positions.csv"),
    embedded!("examples/tests/kafka/last-row/positions.csv"),
    embedded!("examples/tests/kafka/lookup/doors.csv"),
    embedded!("examples/tests/kafka/lookup/expected/entries.csv"),
    embedded!("examples/tests/kafka/lookup/staff.csv"),
    embedded!("examples/tests/kafka/nested/baskets.jsonl"),
    embedded!("examples/tests/kafka/nested/expected/basket_lines.csv"),
    embedded!("examples/tests/kafka/sessions/clicks.csv"),
    embedded!("examples/tests/kafka/sessions/expected/visits.csv"),
    embedded!("examples/tests/kafka/to-files/expected/ride_files.csv"),
    embedded!("examples/tests/kafka/to-files/rides.csv"),
    embedded!("examples/tests/kafka/to-postgres/expected/toll_minutes.csv"),
    embedded!("examples/tests/kafka/to-postgres/tolls.csv"),
    embedded!("examples/tests/kafka/top-three/expected/charts.csv"),
    embedded!("examples/tests/kafka/top-three/plays.csv"),
    embedded!("examples/tests/kafka/totals/expected/show_days.csv"),
    embedded!("examples/tests/kafka/totals/tickets.csv"),
    embedded!("examples/tests/kafka/two-jobs/expected/countries.csv"),
    embedded!("examples/tests/kafka/two-jobs/expected/failures.csv"),
    embedded!("examples/tests/kafka/two-jobs/logins.csv"),
    embedded!("examples/tests/kafka/two-sinks/climate.csv"),
    embedded!("examples/tests/kafka/two-sinks/expected/alarms.csv"),
    embedded!("examples/tests/kafka/two-sinks/expected/hours.csv"),
    embedded!("examples/tests/kafka/wide-table/bikes.csv"),
    embedded!("examples/tests/kafka/wide-table/expected/repairs_wide.csv"),
    embedded!("examples/tests/kafka/wide-table/repairs.csv"),
    embedded!("examples/tests/kafka/window/expected/meter_minutes.csv"),
    embedded!("examples/tests/kafka/window/meter_readings.csv"),
];

/// `example`.
///
/// # Errors
/// If a file cannot be written, or is there with other content.
pub fn example(dir: &Path) -> Result<Exit, CliError> {
    write(dir)?;
    print(&format!(
        "wrote the examples and their data. Run the first in {} with:\n\n    holdfast up --job examples/flights.sql\n\n\
         Or follow the changes of a PostgreSQL table with:\n\n    sh examples/cdc/postgres.sh\n    \
         holdfast up --job examples/cdc/totals.sql\n\n\
         Or test a script without a cluster:\n\n    holdfast test examples/delays.sql examples/tests/delays\n\n\
         examples/functions has user-defined functions in Java and Python.\n",
        std::path::absolute(dir).as_deref().unwrap_or(dir).display()
    ));
    Ok(Exit::Ok)
}

fn write(dir: &Path) -> Result<(), CliError> {
    let files = FILES.iter().map(|(name, content)| (dir.join(name), *content));
    let (present, absent): (Vec<_>, Vec<_>) = files.partition(|(path, _)| path.symlink_metadata().is_ok());
    for (path, content) in present {
        if !std::fs::read(&path).is_ok_and(|found| found == content) {
            return Err(CliError::usage(format!(
                "{} already exists with different content, so nothing was written: move it, or choose another \
                 directory",
                path.display()
            )));
        }
    }
    for (path, content) in absent {
        std::fs::create_dir_all(path.parent().unwrap_or(dir))
            .and_then(|()| std::fs::write(&path, content))
            .io_context(|| format!("failed to write {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_example_script_and_test_is_carried() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut paths = vec![root.join("examples")];
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            } else if path.extension().is_some_and(|extension| {
                ["sql", "sh", "java", "py", "csv", "jsonl"]
                    .iter()
                    .any(|source| extension == *source)
            }) {
                assert!(
                    FILES.iter().any(|(name, _)| root.join(name) == path),
                    "{}",
                    path.display()
                );
            }
        }
    }

    #[test]
    fn an_edited_example_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path()).unwrap();
        write(dir.path()).unwrap();
        let script = dir.path().join("examples/flights.sql");
        std::fs::write(&script, "mine").unwrap();
        assert_eq!(write(dir.path()).unwrap_err().exit, Exit::Usage);
        assert_eq!(std::fs::read_to_string(script).unwrap(), "mine");
    }
}
