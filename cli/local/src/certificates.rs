//! `certificates`: authorities, certificates and tokens for one cluster. A second run renews the certificates and keeps the rest.

use crate::{IoContext, LocalError, Result};
use holdfast_common::clock::{Clock, SystemClock};
use holdfast_common::config::file::yaml_lines;
use holdfast_common::config::{Configuration, options};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use ring::rand::SecureRandom;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

/// How long a certificate is valid unless the user says otherwise. Nothing renews it, so it must outlast the cluster.
pub const DEFAULT_VALIDITY_DAYS: u32 = 3650;
/// The certificate and key of the coordinators' secure ZooKeeper ports.
pub const ZOOKEEPER_KEYSTORE: &str = "zookeeper.pem";
/// The settings with which ZooKeeper's Java client connects to those ports.
pub const ZOOKEEPER_CLIENT_FILE: &str = "zookeeper-client.properties";
/// What coordinators and workers read.
const PROCESS_FILES: [&str; 10] = [
    "cluster.yaml",
    "zookeeper.yaml",
    "internal.pem",
    "internal-ca.pem",
    "rest.pem",
    "rest-ca.pem",
    ZOOKEEPER_KEYSTORE,
    "zookeeper-ca.pem",
    "look.token",
    "change.token",
];
const CA_VALIDITY_DAYS: u32 = 30 * 365;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Fills or renews `dir`, which is absolute.
///
/// # Errors
/// If a file cannot be written, a host is invalid, or a CA has lost its key.
pub fn write(dir: &Path, hosts: &[String], days: u32) -> Result<()> {
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.io_context(|| format!("failed to create {}", dir.display()))?;
    let (internal, rest) = (authority(dir, "internal")?, authority(dir, "rest")?);
    let zookeeper = authority(dir, "zookeeper")?;
    // A renewal without --host must not lose the names.
    let hosts = match hosts {
        [] if dir.join("hosts").exists() => read(&dir.join("hosts"))?,
        given => given.join("\n"),
    };
    let names: Vec<String> = hosts
        .lines()
        .chain(["localhost", "127.0.0.1", "::1"])
        .map(str::to_owned)
        .collect();
    for (name, issuer, usages) in [
        ("internal", &internal, vec![ServerAuth, ClientAuth]),
        ("rest", &rest, vec![ServerAuth, ClientAuth]),
        ("client", &rest, vec![ClientAuth]),
        ("zookeeper", &zookeeper, vec![ServerAuth]),
        ("zookeeper-client", &zookeeper, vec![ClientAuth]),
    ] {
        let mut params = params(name, &names, days)?;
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let pem = params.signed_by(&key, issuer)?.pem() + &key.serialize_pem();
        replace(&dir.join(format!("{name}.pem")), &pem)?;
    }
    replace(&dir.join("hosts"), &hosts)?;
    let file = |name: &str| dir.join(name).display().to_string();
    let client = Configuration::from_pairs([
        (options::SSL_REST.info.key, "true".to_owned()),
        (options::SSL_REST_KEYSTORE.info.key, file("client.pem")),
        (options::SSL_REST_TRUSTSTORE.info.key, file("rest-ca.pem")),
        (options::REST_ADMIN_TOKENS.info.key, file("change.token")),
    ])?;
    for (name, text) in [
        ("look.token", token()?),
        ("change.token", token()?),
        ("cluster.yaml", yaml_lines(&settings(dir)?)),
        ("client.yaml", yaml_lines(&client)),
        ("zookeeper.yaml", yaml_lines(&zookeeper_settings(dir)?)),
        (ZOOKEEPER_CLIENT_FILE, zookeeper_client_properties(dir)),
    ] {
        if !dir.join(name).exists() {
            replace(&dir.join(name), &text)?;
        }
    }
    Ok(())
}

/// Lets a group read the files that coordinators and workers need. The authorities' keys stay with the owner. Renewals keep
/// these permissions.
///
/// # Errors
/// If the group does not exist, or the caller may not give files to it.
pub fn share_with_group(dir: &Path, group: &str) -> Result<()> {
    let context = || format!("failed to share {} with the group '{group}'", dir.display());
    let found = nix::unistd::Group::from_name(group).map_err(std::io::Error::from);
    let missing = || std::io::Error::other("there is no such group; create it, and repeat the command");
    let found = found.and_then(|found| found.ok_or_else(missing));
    let gid = found.io_context(context)?.gid.as_raw();
    let share = |path: &Path, mode| {
        std::os::unix::fs::chown(path, None, Some(gid))?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
    };
    for name in PROCESS_FILES {
        share(&dir.join(name), 0o640).io_context(context)?;
    }
    share(dir, 0o750).io_context(context)
}

/// The settings with which processes use the files of `dir`.
///
/// # Errors
/// If a path is not a valid setting.
pub fn settings(dir: &Path) -> Result<Configuration> {
    let file = |name: &str| dir.join(name).display().to_string();
    Ok(Configuration::from_pairs([
        (options::SSL_INTERNAL.info.key, "true".to_owned()),
        (options::SSL_INTERNAL_KEYSTORE.info.key, file("internal.pem")),
        (options::SSL_INTERNAL_TRUSTSTORE.info.key, file("internal-ca.pem")),
        (options::SSL_REST.info.key, "true".to_owned()),
        (options::SSL_REST_KEYSTORE.info.key, file("rest.pem")),
        (options::SSL_REST_TRUSTSTORE.info.key, file("rest-ca.pem")),
        // The authority signs for no other server, and coordinators reach each other by addresses that change.
        (options::SSL_REST_VERIFY_HOST.info.key, "false".to_owned()),
        (options::REST_READ_ONLY_TOKENS.info.key, file("look.token")),
        (options::REST_ADMIN_TOKENS.info.key, file("change.token")),
    ])?)
}

/// The settings with which `zookeeper.secure-port` uses the files of `dir`.
///
/// # Errors
/// If a path is not a valid setting.
pub fn zookeeper_settings(dir: &Path) -> Result<Configuration> {
    let file = |name: &str| dir.join(name).display().to_string();
    Ok(Configuration::from_pairs([
        (options::SSL_ZOOKEEPER_KEYSTORE.info.key, file(ZOOKEEPER_KEYSTORE)),
        (
            options::SSL_ZOOKEEPER_TRUSTSTORE.info.key,
            file("zookeeper-ca.pem"),
        ),
    ])?)
}

/// A Java properties file, as `zkCli.sh -client-configuration` reads it.
fn zookeeper_client_properties(dir: &Path) -> String {
    // Java reads the file as Latin-1.
    let escaped = |unit: u16| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii_graphic() && byte != b'\\' => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    let dir: String = dir.to_string_lossy().encode_utf16().map(escaped).collect();
    format!(
        "zookeeper.client.secure=true\n\
         zookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty\n\
         zookeeper.ssl.keyStore.location={dir}/zookeeper-client.pem\n\
         zookeeper.ssl.trustStore.location={dir}/zookeeper-ca.pem\n"
    )
}

fn authority(dir: &Path, endpoint: &str) -> Result<Issuer<'static, KeyPair>> {
    let certificate = dir.join(format!("{endpoint}-ca.pem"));
    let key_file = certificate.with_extension("key");
    if !key_file.exists() {
        if certificate.exists() {
            return Err(LocalError::MissingCaKey(key_file));
        }
        replace(&key_file, &KeyPair::generate()?.serialize_pem())?;
    }
    let key = KeyPair::from_pem(&read(&key_file)?).map_err(|source| LocalError::Certificate {
        context: format!("invalid key in {}", key_file.display()),
        source,
    })?;
    let mut params = params(&format!("{endpoint} authority"), &[], CA_VALIDITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    if !certificate.exists() {
        replace(&certificate, &params.self_signed(&key)?.pem())?;
    }
    Ok(Issuer::new(params, key))
}

fn params(name: &str, hosts: &[String], days: u32) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).map_err(|source| LocalError::Certificate {
        context: "invalid --host; expected a DNS name or an IP address".to_owned(),
        source,
    })?;
    params
        .distinguished_name
        .push(DnType::CommonName, format!("Holdfast {name}"));
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(SystemClock.now_ms());
    // Other machines' clocks may be behind.
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    Ok(params)
}

fn token() -> Result<String> {
    let mut bytes = [0; 16];
    let filled = ring::rand::SystemRandom::new().fill(&mut bytes);
    filled
        .map_err(|_| std::io::Error::other("the system provides no random bytes"))
        .io_context(|| "failed to generate a token")?;
    Ok(format!("{:032x}\n", u128::from_le_bytes(bytes)))
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).io_context(|| format!("failed to read {}", path.display()))
}

/// Writes a new file for this user alone, and any file in one step: running processes read the file at any moment.
pub(crate) fn replace(path: &Path, text: &str) -> Result<()> {
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    let write = || {
        let mut file = std::fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temporary)?;
        // A renewed file is readable by the same group from its first moment.
        if let Ok(former) = std::fs::metadata(path) {
            std::os::unix::fs::fchown(&file, Some(former.uid()), Some(former.gid()))?;
            file.set_permissions(former.permissions())?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)
    };
    write().io_context(|| format!("failed to write {}", path.display()))
}
