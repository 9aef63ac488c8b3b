//! Iceberg's REST catalog protocol.

use super::http::{CatalogHttp, encoded};
use super::metadata::MetadataDocument;
use super::{IcebergCatalog, LoadedTable, NewIcebergTable, branch};
use crate::error::Result;
use crate::options::{FORMAT_VERSION, IcebergOptions};
use crate::warehouse::{ClientCache, Warehouse};
use iceberg::TableUpdate;
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

type CatalogProperties = BTreeMap<String, String>;

/// The answer to `GET /v1/config`.
#[derive(Deserialize)]
struct RestCatalogConfig {
    #[serde(default)]
    defaults: CatalogProperties,
    #[serde(default)]
    overrides: CatalogProperties,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct LoadTableResult {
    metadata: MetadataDocument,
    metadata_location: Option<String>,
    config: Option<CatalogProperties>,
    storage_credentials: Option<Vec<StorageCredential>>,
}

#[derive(Deserialize)]
struct StorageCredential {
    prefix: String,
    config: CatalogProperties,
}

pub(super) struct RestCatalog<'a> {
    options: &'a IcebergOptions,
    http: Arc<CatalogHttp>,
    config: Arc<RestCatalogConfig>,
}

/// A namespace as one part of a URL.
fn encoded_namespace(names: &[String]) -> String {
    encoded(&names.join("\u{1f}"))
}

impl<'a> RestCatalog<'a> {
    pub(super) fn open(options: &'a IcebergOptions, uri: &str) -> Result<Self> {
        type Session = (Arc<CatalogHttp>, Arc<RestCatalogConfig>);
        static SESSIONS: ClientCache<(String, String, CatalogProperties), Session> = ClientCache::new();
        let mut login = options.spec.options.clone();
        login.retain(|key, _| CatalogHttp::uses(key));
        let path = match options.text("warehouse") {
            Some(warehouse) => format!("config?warehouse={}", encoded(warehouse)),
            None => "config".to_owned(),
        };
        let (http, config) = SESSIONS.get((uri.to_owned(), path.clone(), login.clone()), || {
            let http = CatalogHttp::new(uri, login)?;
            let config = http.call(&Method::GET, &path, None)?.json()?;
            Ok((Arc::new(http), Arc::new(config)))
        })?;
        Ok(Self {
            options,
            http,
            config,
        })
    }

    fn namespaces_path(&self) -> String {
        let layers = [
            &self.config.overrides,
            &self.options.spec.options,
            &self.config.defaults,
        ];
        match layers.iter().find_map(|properties| properties.get("prefix")) {
            Some(prefix) if !prefix.is_empty() => format!("{}/namespaces", prefix.trim_matches('/')),
            _ => "namespaces".to_owned(),
        }
    }

    fn database_path(&self) -> String {
        format!(
            "{}/{}",
            self.namespaces_path(),
            encoded_namespace(&self.options.namespace())
        )
    }

    fn table_path(&self) -> String {
        format!("{}/tables/{}", self.database_path(), encoded(&self.options.table))
    }

    /// The items of all pages of a listing; none if its parent does not exist.
    fn list(&self, path: &str, field: &str) -> Result<Vec<Value>> {
        let mut items = Vec::new();
        let mut page_path = path.to_owned();
        loop {
            let reply = self.http.call(&Method::GET, &page_path, None)?;
            if reply.status == StatusCode::NOT_FOUND {
                return Ok(items);
            }
            let page: Value = reply.json()?;
            items.extend(page[field].as_array().into_iter().flatten().cloned());
            let separator = if path.contains('?') { '&' } else { '?' };
            let token = page["next-page-token"].as_str().filter(|token| !token.is_empty());
            match token.map(|token| format!("{path}{separator}pageToken={}", encoded(token))) {
                Some(next) if next != page_path => page_path = next,
                _ => return Ok(items),
            }
        }
    }
}

impl IcebergCatalog for RestCatalog<'_> {
    fn databases(&self) -> Result<Vec<String>> {
        let mut path = self.namespaces_path();
        if !self.options.base_namespace.is_empty() {
            path += &format!("?parent={}", encoded_namespace(&self.options.base_namespace));
        }
        let namespaces = self.list(&path, "namespaces")?;
        Ok(namespaces
            .iter()
            .filter_map(|names| Some(names.as_array()?.last()?.as_str()?.to_owned()))
            .collect())
    }

    fn create_database(&self) -> Result<bool> {
        // A user may have the right to write a database's tables, and not the right to create databases.
        if self
            .http
            .call(&Method::GET, &self.database_path(), None)?
            .status
            .is_success()
        {
            return Ok(false);
        }
        let body = json!({ "namespace": self.options.namespace(), "properties": {} });
        self.http
            .call(&Method::POST, &self.namespaces_path(), Some(&body))?
            .is_done(StatusCode::CONFLICT)
    }

    fn drop_database(&self) -> Result<bool> {
        self.http
            .call(&Method::DELETE, &self.database_path(), None)?
            .is_done(StatusCode::NOT_FOUND)
    }

    fn tables(&self) -> Result<Vec<String>> {
        let tables = self.list(&format!("{}/tables", self.database_path()), "identifiers")?;
        Ok(tables
            .iter()
            .filter_map(|table| Some(table["name"].as_str()?.to_owned()))
            .collect())
    }

    fn create_table(&self, mut table: NewIcebergTable) -> Result<bool> {
        table.properties.insert(
            FORMAT_VERSION.to_owned(),
            (table.format_version as u8).to_string(),
        );
        let mut body = json!({
            "name": self.options.table,
            "schema": table.schema,
            "partition-spec": table.partitions.bind(table.schema.clone())?,
            "properties": table.properties,
            "stage-create": false,
        });
        if let Some(location) = table.location {
            body["location"] = location.into();
        }
        let path = format!("{}/tables", self.database_path());
        self.http
            .call(&Method::POST, &path, Some(&body))?
            .is_done(StatusCode::CONFLICT)
    }

    fn drop_table(&self) -> Result<bool> {
        let path = format!("{}?purgeRequested=true", self.table_path());
        self.http
            .call(&Method::DELETE, &path, None)?
            .is_done(StatusCode::NOT_FOUND)
    }

    fn load(&self) -> Result<Option<LoadedTable>> {
        let reply = self.http.call(&Method::GET, &self.table_path(), None)?;
        if reply.is_about_missing_object() {
            return Ok(None);
        }
        let table: LoadTableResult = reply.json()?;
        let mut overrides = self.config.overrides.clone();
        overrides.extend(table.config.unwrap_or_default());
        let metadata = table.metadata.parse()?;
        let location = format!("{}/", metadata.location());
        let credentials = table.storage_credentials.into_iter().flatten();
        let credentials = credentials.filter(|credential| location.starts_with(&credential.prefix));
        overrides.extend(
            credentials
                .max_by_key(|credential| credential.prefix.len())
                .into_iter()
                .flat_map(|c| c.config),
        );
        Ok(Some(LoadedTable {
            files: Warehouse::new(self.options, &self.config.defaults, &overrides),
            document: table.metadata,
            metadata,
            metadata_location: table.metadata_location,
        }))
    }

    fn commit(&self, base: &LoadedTable, updates: &[TableUpdate]) -> Result<bool> {
        let branch = branch(self.options);
        let head = base.document.reference(branch)?.map(|head| head.snapshot_id);
        let body = json!({
            "identifier": { "namespace": self.options.namespace(), "name": self.options.table },
            "requirements": [
                { "type": "assert-table-uuid", "uuid": base.metadata.uuid().to_string() },
                { "type": "assert-ref-snapshot-id", "ref": branch, "snapshot-id": head },
            ],
            "updates": updates,
        });
        let reply = self.http.call(&Method::POST, &self.table_path(), Some(&body))?;
        // A commit to another branch takes the sequence number, which servers report as a bad request.
        if reply.status == StatusCode::BAD_REQUEST
            && self.load_existing()?.metadata_location != base.metadata_location
        {
            return Ok(false);
        }
        reply.is_done(StatusCode::CONFLICT)
    }
}
