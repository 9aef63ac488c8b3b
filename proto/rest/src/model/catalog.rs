//! The persistent SQL catalogs.

use holdfast_common::catalog::{CatalogStore, DefinitionKey};
use holdfast_common::secrets::hide_script;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// `GET /v1/catalog`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogListing {
    /// It grows with every change.
    pub revision: u64,
    /// By kind, then by name.
    pub definitions: Vec<ListedDefinition>,
    /// The idempotency keys of the latest changes.
    pub requests: Vec<String>,
}

/// A catalog, database, function, table or view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedDefinition {
    /// Its kind and name.
    #[serde(flatten)]
    pub key: DefinitionKey,
    /// The statement that creates it, with its secrets masked.
    pub sql: String,
}

impl CatalogListing {
    /// What clients may see of a store.
    #[must_use]
    pub fn masked(store: &CatalogStore) -> Self {
        let definitions = store.definitions.iter().map(|(key, sql)| ListedDefinition {
            key: key.clone(),
            sql: hide_script(sql),
        });
        Self {
            revision: store.revision,
            definitions: definitions.collect(),
            requests: store.requests.iter().cloned().collect(),
        }
    }
}

impl From<CatalogListing> for CatalogStore {
    fn from(listing: CatalogListing) -> Self {
        let definitions = listing.definitions.into_iter();
        Self {
            revision: listing.revision,
            definitions: Arc::new(
                definitions
                    .map(|listed| (listed.key, listed.sql.into()))
                    .collect(),
            ),
            requests: Arc::new(listing.requests.into()),
        }
    }
}
