//! The file systems that this machine has mounted, and those that its configuration says it should have. All calls block, but
//! touch no mount other than that of the path they are given.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The mounts below these directories belong to the kernel or to container runtimes, which can have thousands.
const SYSTEM_DIRECTORIES: [&str; 8] = [
    "/proc",
    "/sys",
    "/dev",
    "/run",
    "/snap",
    "/var/lib/docker",
    "/var/lib/containers",
    "/var/lib/kubelet",
];
/// The mount points that a worker reports. A server has a few dozen.
const REPORTED_POINTS_MAX: usize = 256;

/// One line of `mountinfo`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    pub(crate) point: PathBuf,
    kind: String,
}

impl Mount {
    /// The mount that has `path`, or would have it.
    pub(crate) fn of(path: &Path) -> Self {
        innermost_mount(&mount_table(), &resolve(path)).unwrap_or_else(|| Self {
            point: PathBuf::from("/"),
            kind: "a file system".to_owned(),
        })
    }
}

/// Describes the file system that has `path`, or would have it. The text is the same on all machines that mount one network
/// file system at one place, so it has no device number.
#[must_use]
pub fn mount_of(path: &Path) -> String {
    let Mount { point, kind } = Mount::of(path);
    let mut text = format!("{kind} at '{}'", point.display());
    if point.parent().is_none() {
        // Machines from one image have the same root file system, and do not share it.
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let _ = write!(text, " of host '{}'", host.trim());
    }
    if let Ok(root) = std::fs::metadata(&point) {
        let created = root.created().ok();
        let created = created.and_then(|created| created.duration_since(std::time::UNIX_EPOCH).ok());
        let seconds = created.unwrap_or_default().as_secs();
        let _ = write!(text, " (inode {}, created {seconds})", root.ino());
    }
    text
}

/// Whether a stored text of [`mount_of`] names this mount point.
pub(crate) fn is_mounted_at(description: &str, point: &Path) -> bool {
    description.contains(&format!(" at '{}'", point.display()))
}

/// The mount points that may have a job's output, except the root.
#[must_use]
pub fn mount_points() -> Vec<String> {
    let table = mount_table();
    let is_system = |point: &PathBuf| SYSTEM_DIRECTORIES.iter().any(|system| point.starts_with(system));
    let points = mounts(&table).map(|mount| mount.point);
    let points: BTreeSet<PathBuf> = points
        .filter(|point| point.parent().is_some() && !is_system(point))
        .collect();
    let reported = points.iter().take(REPORTED_POINTS_MAX);
    reported.map(|point| point.display().to_string()).collect()
}

/// The path without symbolic links, as far as it exists.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|above| {
        let mut resolved = above.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(above).ok()?);
        Some(resolved)
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

/// The mount points of `fstab`, of the automounter and of systemd's enabled mount units, each with the file in `etc` that
/// declares it.
pub(crate) fn declared_points(etc: &Path) -> Vec<(PathBuf, PathBuf)> {
    let mut points = Vec::new();
    let mut declare = |point: &str, file: &Path| points.push((unescape(point), file.to_owned()));
    let fstab = etc.join("fstab");
    for fields in entries(&fstab) {
        let is_manual =
            (fields.get(3)).is_some_and(|options| options.split(',').any(|option| option == "noauto"));
        if let Some(point) = fields.get(1).filter(|_| !is_manual) {
            declare(point, &fstab);
        }
    }
    let included = files_in(&etc.join("auto.master.d"), "autofs");
    for master in included.into_iter().chain([etc.join("auto.master")]) {
        for fields in entries(&master) {
            match &fields[..] {
                [point, map, ..] if point == "/-" => {
                    let map = etc.join(map.strip_prefix("file:").unwrap_or(map));
                    entries(&map).iter().for_each(|entry| declare(&entry[0], &map));
                }
                [point, ..] => declare(point, &master),
                [] => {}
            }
        }
    }
    for target in files_in(&etc.join("systemd/system"), "wants") {
        for unit in files_in(&target, "mount") {
            let text = std::fs::read_to_string(&unit).unwrap_or_default();
            let declared = text.lines().filter_map(|line| line.trim().strip_prefix("Where="));
            declared.for_each(|point| declare(point, &unit));
        }
    }
    points.retain(|(point, _)| point.is_absolute());
    points
}

/// The fields of a table's lines, without empty lines and comments. A file that cannot be read has none.
fn entries(table: &Path) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(table).unwrap_or_default();
    let lines = text.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| line.split_whitespace().map(str::to_owned).collect())
        .collect()
}

fn files_in(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths
        .filter(|path| path.extension().is_some_and(|own| own == extension))
        .collect()
}

fn mount_table() -> String {
    String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo").unwrap_or_default()).into_owned()
}

fn unescape(point: &str) -> PathBuf {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    let replace = |text: String, (code, plain): (&str, &str)| text.replace(code, plain);
    escapes.into_iter().fold(point.to_owned(), replace).into()
}

fn mounts(table: &str) -> impl Iterator<Item = Mount> {
    table.lines().filter_map(|line| {
        Some(Mount {
            point: unescape(line.split(' ').nth(4)?),
            kind: line.split_once(" - ")?.1.split(' ').next()?.to_owned(),
        })
    })
}

/// The mount that has a canonical path. Of several mounts at one point, the last one is on top.
fn innermost_mount(table: &str, path: &Path) -> Option<Mount> {
    let above = mounts(table).filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_path_is_on_the_topmost_of_its_innermost_mounts() {
        let table = "1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
                     2 1 0:40 / /my\\040data rw - autofs systemd-1 rw\n\
                     3 2 0:41 / /my\\040data rw shared:2 master:3 - nfs4 files:/export rw\n";
        let mount =
            |path: &str| innermost_mount(table, Path::new(path)).map(|mount| (mount.point, mount.kind));
        assert_eq!(
            mount("/my data/out"),
            Some(("/my data".into(), "nfs4".to_owned()))
        );
        assert_eq!(mount("/my database"), Some(("/".into(), "ext4".to_owned())));
    }

    #[test]
    fn the_mounts_that_a_machine_makes_by_itself_are_declared() {
        let etc = tempfile::tempdir().unwrap();
        for (name, text) in [
            (
                "fstab",
                "# a:/old /old nfs\n\na:/b /my\\040data nfs nofail 0 0\n/dev/sr0 /cd auto user,noauto\n/swap none swap sw\n",
            ),
            ("auto.master", "/nfs /etc/auto.nfs\n+auto.master\n"),
            ("auto.master.d/direct.autofs", "/- file:auto.direct\n"),
            ("auto.direct", "/direct -rw a:/c\n"),
            (
                "systemd/system/remote-fs.target.wants/srv.mount",
                "[Mount]\nWhere=/srv\n",
            ),
            ("systemd/system/disabled.mount", "[Mount]\nWhere=/disabled\n"),
        ] {
            let file = etc.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        let points = Vec::from_iter(declared_points(etc.path()).into_iter().map(|(point, _)| point));
        assert_eq!(points, ["/my data", "/direct", "/nfs", "/srv"].map(PathBuf::from));
    }
}
