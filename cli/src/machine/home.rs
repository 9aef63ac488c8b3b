//! Where a machine keeps its settings, keys and data, and who may read them.

use super::settings::MachineFile;
use crate::args::DEFAULT_DIR;
use crate::error::CliError;
use crate::output::console::print;
use holdfast_local::files::layout_path;
use holdfast_local::{IoContext, keys, machine};
use holdfast_runtime::security::keys::KeyRing;
use nix::unistd::{User, geteuid};
use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

/// The user of the package's services.
pub(super) const SERVICE_USER: &str = "holdfast";
pub(super) const PACKAGE_CONFIG_DIR: &str = "/etc/holdfast";
const PACKAGE_DATA_DIR: &str = "/var/lib/holdfast";
const UNIT_DIRS: [&str; 3] = [
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/etc/systemd/system",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MachineHome {
    /// The package's directories, and its systemd units.
    Package,
    /// One directory, and a background supervisor.
    Directory(PathBuf),
}

impl MachineHome {
    /// The home for `--dir`. It creates nothing.
    pub(super) fn select(dir: Option<&Path>) -> Result<Self, CliError> {
        let has_unit = |dir: &&str| Path::new(dir).join("holdfast-worker.service").exists();
        let has_services = Path::new("/run/systemd/system").is_dir() && UNIT_DIRS.iter().any(has_unit);
        if dir.is_none() && geteuid().is_root() && has_services {
            return Ok(Self::Package);
        }
        let given = dir.unwrap_or(Path::new(DEFAULT_DIR));
        let dir = resolved(given).io_context(|| format!("failed to access {}", given.display()))?;
        if layout_path(&dir).exists() {
            return Err(CliError::usage(format!(
                "{} belongs to a local cluster of `holdfast up`: choose another directory with --dir",
                dir.display()
            )));
        }
        Ok(Self::Directory(dir))
    }

    pub(super) fn settings_path(&self) -> PathBuf {
        match self {
            Self::Package => Path::new(PACKAGE_CONFIG_DIR).join("holdfast.yaml"),
            Self::Directory(dir) => machine::settings_path(dir),
        }
    }

    pub(super) fn keys_dir(&self) -> PathBuf {
        match self {
            Self::Package => Path::new(PACKAGE_CONFIG_DIR).join("keys"),
            Self::Directory(dir) => dir.join("keys"),
        }
    }

    /// The directory that the processes write to.
    pub(super) fn data_dir(&self) -> &Path {
        match self {
            Self::Package => Path::new(PACKAGE_DATA_DIR),
            Self::Directory(dir) => dir,
        }
    }

    /// The directory that the processes run in.
    pub(super) fn working_dir(&self) -> &Path {
        match self {
            Self::Package => self.data_dir(),
            Self::Directory(dir) => dir.parent().unwrap_or(dir),
        }
    }

    /// Creates the coordinator's directory, and lets the coordinator found one cluster in it.
    pub(super) fn permit_founding(&self, dir: &Path) -> Result<(), CliError> {
        let failed = || format!("failed to write to {}", dir.display());
        if !dir.exists() {
            dir.parent()
                .map_or(Ok(()), std::fs::create_dir_all)
                .io_context(failed)?;
            create_private(dir).io_context(failed)?;
        }
        if *self == Self::Package {
            let user = find_user(SERVICE_USER)?;
            chown(dir, Some(user.uid.as_raw()), Some(user.gid.as_raw())).io_context(failed)?;
        }
        Ok(holdfast_raft::permit_founding(dir).io_context(failed)?)
    }

    pub(super) fn keys(&self) -> Result<Option<KeyRing>, CliError> {
        Ok(keys::read(&self.keys_dir())?)
    }

    /// Creates the directories, and keeps other `init` and `join` commands out while the result lives. `read` is the
    /// configuration file as the caller has read it.
    pub(super) fn lock(&self, read: &MachineFile) -> Result<File, CliError> {
        let path = self.settings_path();
        let folder = path.parent().unwrap_or(&path);
        let failed = || format!("failed to create {}", folder.display());
        if let Self::Directory(dir) = self {
            // Only the machine's own directories are private.
            dir.parent()
                .map_or(Ok(()), std::fs::create_dir_all)
                .io_context(failed)?;
            create_private(&dir.join("log")).io_context(failed)?;
        }
        create_private(folder).io_context(failed)?;
        self.open_to_services(folder, 0o750)?;
        let lock = File::open(folder).io_context(failed)?;
        if lock.try_lock().is_err() || MachineFile::read(self)? != *read {
            return Err(CliError::error(format!(
                "another `holdfast init` or `holdfast join` is changing {}; try again when it has ended",
                path.display()
            )));
        }
        Ok(lock)
    }

    pub(super) fn write_settings(&self, file: &MachineFile) -> Result<(), CliError> {
        let (path, text) = (self.settings_path(), file.text());
        if std::fs::read_to_string(&path).is_ok_and(|found| found == text) {
            return Ok(());
        }
        // The file may hold the keys of an object store.
        let group = self.service_group()?;
        Ok(replace_file(&path, &text, group).io_context(|| format!("failed to write {}", path.display()))?)
    }

    pub(super) fn write_keys(&self, ring: &KeyRing) -> Result<(), CliError> {
        let dir = self.keys_dir();
        keys::write(&dir, ring)?;
        for (name, _) in keys::files(ring)? {
            self.open_to_services(&dir.join(name), 0o640)?;
        }
        self.open_to_services(&dir, 0o750)
    }

    fn service_group(&self) -> Result<Option<u32>, CliError> {
        match self {
            Self::Package => Ok(Some(find_user(SERVICE_USER)?.gid.as_raw())),
            Self::Directory(_) => Ok(None),
        }
    }

    fn open_to_services(&self, path: &Path, mode: u32) -> Result<(), CliError> {
        let Some(group) = self.service_group()? else {
            return Ok(());
        };
        let opened = chown(path, None, Some(group))
            .and_then(|()| std::fs::set_permissions(path, Permissions::from_mode(mode)));
        Ok(
            opened
                .io_context(|| format!("failed to let the group {SERVICE_USER} read {}", path.display()))?,
        )
    }
}

pub(super) fn find_user(name: &str) -> Result<User, CliError> {
    let found = User::from_name(name).map_err(CliError::failed)?;
    found.ok_or_else(|| {
        CliError::error(format!(
            "the user {name} does not exist: install the package again, or use --dir"
        ))
    })
}

/// The canonical path of a directory that may not exist yet.
fn resolved(dir: &Path) -> io::Result<PathBuf> {
    let dir = std::path::absolute(dir)?;
    match (dir.canonicalize(), dir.parent(), dir.file_name()) {
        (Err(error), Some(parent), Some(name)) if error.kind() == io::ErrorKind::NotFound => {
            Ok(resolved(parent)?.join(name))
        }
        (found, ..) => found,
    }
}

/// Creates a directory and its missing parents with mode 0700.
pub(super) fn create_private(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Replaces a file atomically and durably. Only the owner of its directory, and `group`, can read it.
pub(super) fn replace_file(path: &Path, text: &str, group: Option<u32>) -> io::Result<()> {
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    file.write_all(text.as_bytes())?;
    if geteuid().is_root() {
        std::os::unix::fs::fchown(file.as_file(), Some(folder.metadata()?.uid()), group)?;
    }
    if group.is_some() {
        file.as_file().set_permissions(Permissions::from_mode(0o640))?;
    }
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(folder)?.sync_all()
}

/// Deletes the contents of a coordinator's directory, which may be a mount point.
pub(super) fn empty(dir: &Path) -> Result<(), CliError> {
    let delete = || -> std::io::Result<()> {
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => std::fs::remove_dir_all(entry.path())?,
                false => std::fs::remove_file(entry.path())?,
            }
        }
        Ok(())
    };
    delete().io_context(|| format!("failed to empty {}", dir.display()))?;
    print(&format!(
        "emptied {}: its coordinator is not a member of the cluster\n",
        dir.display()
    ));
    Ok(())
}
