//! Protobuf encoding of the persistent SQL catalogs.

use super::{Result, unknown};
use holdfast_common::catalog::{CatalogStore, DefinitionKey, DefinitionKind, DefinitionWrites};
use holdfast_proto::command as pb;
use std::sync::Arc;

pub(super) fn definition_to(key: &DefinitionKey, sql: Option<&str>) -> pb::CatalogDefinition {
    pb::CatalogDefinition {
        kind: key.kind.as_str().to_owned(),
        name: key.name.clone(),
        sql: sql.map(str::to_owned),
    }
}

pub(super) fn writes_from(wire: Vec<pb::CatalogDefinition>) -> Result<DefinitionWrites> {
    let writes = wire.into_iter().map(|pb::CatalogDefinition { kind, name, sql }| {
        let kind = DefinitionKind::named(&kind).ok_or(unknown("kind of definition"))?;
        Ok((DefinitionKey { kind, name }, sql.map(Arc::from)))
    });
    writes.collect()
}

pub(super) fn store_to(store: &CatalogStore) -> pb::CatalogRecord {
    let definitions = store.definitions.iter();
    pb::CatalogRecord {
        revision: store.revision,
        definitions: definitions
            .map(|(key, sql)| definition_to(key, Some(sql)))
            .collect(),
        requests: store.requests.iter().cloned().collect(),
    }
}

pub(super) fn store_from(wire: pb::CatalogRecord) -> Result<CatalogStore> {
    let definitions = writes_from(wire.definitions)?.into_iter();
    let definitions = definitions.map(|(key, sql)| Ok((key, sql.ok_or(unknown("form of definition"))?)));
    Ok(CatalogStore {
        revision: wire.revision,
        definitions: Arc::new(definitions.collect::<Result<_>>()?),
        requests: Arc::new(wire.requests.into()),
    })
}
