//! The factory of `iceberg`, and its sink. Without the feature `iceberg` the sink can be planned, and says how to get it when it
//! is to run.

use super::option_tables::{HIVE_CATALOG, OTHER};
use super::options::{COMMIT_INTERVAL, CatalogAddress, IcebergOptions, hadoop_property, store_of};
use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_common::CheckpointId;
use holdfast_common::location::{Location, StoreKind};
use holdfast_dataflow::catalog::{CatalogAction, CatalogResponse, is_in_hive_metastore};
use holdfast_dataflow::connector::{
    Changelog, CheckResult, CommitScope, Committable, ConnectorError, Sink, SinkContext, SinkPace,
    SinkProperties, SinkWriter,
};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, LocationOption, OptionRole, SinkKind};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::ineffective_options::{IneffectiveOption, NoEffectCause};
use holdfast_dataflow::option_table::OptionTable;
use std::sync::Arc;

/// The values of `s3.sse.type` that the warehouse knows.
const SSE_KINDS: &[&str] = &[
    "none",
    "s3",
    "sse-s3",
    "aes256",
    "kms",
    "sse-kms",
    "aws:kms",
    "dsse-kms",
    "aws:kms:dsse",
];

/// How the keys begin by which Iceberg and Hadoop get encryption or a login. Any other key is the user's own property.
const PROTECTION_PREFIXES: &str = "client. encryption.key encryption.kms fs. parquet. rest. s3. security.authentication \
                                   security.credential security.kerberos security.ssl write.parquet.";
/// Parts of such keys that ask for nothing: an endpoint's scheme decides on TLS, and another key turns a way of signing on.
const HARMLESS_PARTS: &str = "ssl.enabled ssl.channel .signer. .signing-";

fn may_ask_for_protection(key: &str) -> bool {
    let key = key.trim_start_matches("hadoop.");
    PROTECTION_PREFIXES
        .split(' ')
        .any(|prefix| key.starts_with(prefix))
        && !HARMLESS_PARTS.split(' ').any(|part| key.contains(part))
}

fn is_configured_by_hadoop(kind: StoreKind) -> bool {
    matches!(kind, StoreKind::Hdfs | StoreKind::Azure | StoreKind::Google)
}

/// `'connector' = 'iceberg'`, and the tables of an Iceberg catalog.
pub struct IcebergFactory;

impl ConnectorFactory for IcebergFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                sink: Some(SinkKind::Upsert),
                append_only_advice: Some(
                    "give the table a PRIMARY KEY (...) NOT ENFORCED and 'format-version' = '2'",
                ),
                delaying_options: Some((
                    &[COMMIT_INTERVAL],
                    "rows become visible at the first checkpoint after each interval, or when the job restarts or ends",
                )),
                location_options: &[
                    LocationOption::Name("warehouse"),
                    LocationOption::Name("catalog-database"),
                    LocationOption::Name("catalog-table"),
                ],
                option_roles: &[("uri", OptionRole::Server), ("branch", OptionRole::Server)],
                ..ConnectorDescriptor::new("iceberg")
            }
        }
    }

    fn option_tables(&self) -> Vec<OptionTable> {
        [
            crate::OPTION_TABLES,
            &[OTHER.under("hadoop."), HIVE_CATALOG.under("hadoop.")],
        ]
        .concat()
    }

    fn ineffective_options(&self, table: &TableSpec) -> Vec<IneffectiveOption> {
        let mut tables = self.option_tables();
        // A declaration cannot depend on an option that is missing, as the type of a Hive catalog may be.
        if !is_in_hive_metastore(table) {
            tables.retain(|declared| declared.name != HIVE_CATALOG.name);
        }
        let mut found = IneffectiveOption::of_table(table, &tables);
        for option in &mut found {
            if matches!(option.cause, NoEffectCause::Ignored(_)) || option.key.starts_with("rest.signing-") {
                option.is_refused &= may_ask_for_protection(&option.key);
            }
        }
        let warehouse = table
            .options
            .get("warehouse")
            .and_then(|warehouse| store_of(warehouse));
        // A REST catalog's tables may be anywhere.
        if warehouse.is_none_or(is_configured_by_hadoop) {
            found.retain(|option| hadoop_property(&option.key).is_none());
        }
        let is_encryption =
            |key: &str| key.starts_with("s3.sse.") || (key.contains("fs.s3a.") && key.contains("encryption"));
        let is_role_of_files =
            |key: &str| key.contains(".assume") && !super::options::signs_requests(&table.options);
        for (key, value) in &table.options {
            if warehouse.is_some_and(|kind| kind != StoreKind::S3)
                && (is_encryption(key) || is_role_of_files(key))
            {
                let cause = NoEffectCause::Needs {
                    key: "warehouse".to_owned(),
                    values: &["s3://…"],
                };
                found.retain(|option| option.key != *key);
                found.push(IneffectiveOption::new(key, value, cause));
            } else if key == "s3.sse.type"
                && !value.contains("${")
                && !SSE_KINDS.contains(&value.to_lowercase().as_str())
            {
                // The declaration is content with a part of the value.
                let cause = NoEffectCause::Needs {
                    key: key.clone(),
                    values: &["s3", "kms", "dsse-kms", "none"],
                };
                found.retain(|option| option.key != *key);
                found.push(IneffectiveOption::new(key, value, cause));
            }
        }
        found
    }

    fn sink(&self, table: &TableSpec, context: &FactoryContext) -> Result<Arc<dyn Sink>, ConnectorError> {
        let table = IcebergOptions::new(table, &context.stores)?;
        table.check_sink()?;
        Ok(Arc::new(IcebergSink(Arc::new(table))))
    }

    fn catalog(
        &self,
        table: &TableSpec,
        action: &CatalogAction,
        context: &FactoryContext,
    ) -> Result<CatalogResponse, ConnectorError> {
        let table = IcebergOptions::new(table, &context.stores)?;
        if matches!(action, CatalogAction::CreateTable { .. }) {
            table.check_sink()?;
        }
        #[cfg(feature = "iceberg")]
        return super::ddl::respond(&table, action).map_err(|error| error.about(&table));
        #[cfg(not(feature = "iceberg"))]
        Err(match (action, not_built(&table)) {
            // The planner asks for a definition before it knows whether the table is read or written.
            (CatalogAction::DescribeTable, error) => ConnectorError::definition(format!(
                "{error}, if the script writes this table; no build can read Iceberg tables"
            )),
            (_, error) => error,
        })
    }
}

struct IcebergSink(Arc<IcebergOptions>);

#[cfg_attr(not(feature = "iceberg"), expect(unused_variables))]
impl Sink for IcebergSink {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: match self.0.takes_changes() {
                true => Changelog::Upsert,
                false => Changelog::Append,
            },
            own_key: None,
            commits: true,
            has_commit_deadline: false,
            stages_output: true,
            // Other writers may have built on a snapshot.
            retracts_output: false,
            rejects_rows: false,
            pace: SinkPace::Writes,
            shared_directory: match &self.0.address {
                CatalogAddress::Hadoop(warehouse) => {
                    Location::parse(warehouse).ok().and_then(|at| at.local_path())
                }
                // These catalogs know the table's location, which a writer and a commit check themselves.
                CatalogAddress::Rest(_) | CatalogAddress::Jdbc { .. } | CatalogAddress::Hive => None,
            },
            location: Some(self.0.location()),
        }
    }

    fn check(&self) -> CheckResult {
        #[cfg(feature = "iceberg")]
        return super::write::check(&self.0).map_err(|error| error.about(&self.0));
        #[cfg(not(feature = "iceberg"))]
        Err(not_built(&self.0))
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        #[cfg(feature = "iceberg")]
        return Ok(Box::new(super::write::IcebergWriter::start(
            self.0.clone(),
            context,
        )));
        #[cfg(not(feature = "iceberg"))]
        Err(not_built(&self.0))
    }

    fn commit(&self, checkpoint: CheckpointId, committables: &[Committable]) -> Result<(), ConnectorError> {
        #[cfg(feature = "iceberg")]
        return super::commit::commit(&self.0, checkpoint, committables)
            .map_err(|error| error.about_commit(&self.0));
        #[cfg(not(feature = "iceberg"))]
        Err(not_built(&self.0))
    }

    fn hides_committed_rows(&self) -> bool {
        self.0.commit_interval().is_some()
    }

    fn conclude(&self, scope: &CommitScope) -> Result<(), ConnectorError> {
        #[cfg(feature = "iceberg")]
        {
            if scope.recovers {
                super::commit::recover(&self.0, scope.job, scope.checkpoint)
                    .map_err(|error| error.about(&self.0))?;
            } else if !scope.is_last {
                return Ok(());
            }
            // The attempt of a final checkpoint is over too. The writer of a dead-letter table does not learn that the input has
            // ended, so it may have deferred rows.
            let next = holdfast_common::AttemptId(scope.attempt.0 + u64::from(!scope.recovers));
            super::write::recover_row_logs(&self.0, scope.job, next, scope.checkpoint)
                .map_err(|error| error.about_commit(&self.0))
        }
        #[cfg(not(feature = "iceberg"))]
        Err(not_built(&self.0))
    }
}

#[cfg(not(feature = "iceberg"))]
fn not_built(table: &IcebergOptions) -> ConnectorError {
    ConnectorError::definition(format!(
        "'{}': this binary was built without Iceberg; build it with `cargo build --release --features iceberg`, or install a \
         package or the image",
        table.spec.name
    ))
}

#[cfg(all(test, not(feature = "iceberg")))]
mod tests {
    use super::*;

    #[test]
    fn the_advice_to_rebuild_promises_no_reading() {
        let options = [("catalog-type", "hadoop"), ("warehouse", "file:///warehouse")];
        let table = holdfast_base::testing::test_table("iceberg", &options, &[]);
        let context = FactoryContext {
            stores: Default::default(),
        };
        let outcome = IcebergFactory.catalog(&table, &CatalogAction::DescribeTable, &context);
        assert!(outcome.is_err_and(|error| error.to_string().contains("no build can read Iceberg tables")));
    }
}
