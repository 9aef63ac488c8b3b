//! Command lines for Kafka's programs. Brokers start many times in a run, so the JVM is set up for a cheap start: the first
//! compiler only, the serial collector, and classes from a shared archive.

use crate::env::netns;
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use test_kit::binary::output_of;
use test_kit::kafka::{QUICK_JVM, libs};
use test_kit::wait::LATER;

#[derive(Debug, Clone)]
pub(super) struct Java {
    class_path: String,
    /// The archive of classes. It is missing until a first broker has shown which classes it loads.
    archive: PathBuf,
}

impl Java {
    /// Finds the jars. The archive is kept in `cache`.
    pub(super) fn find(cache: &Path) -> Result<Self> {
        let libs = libs()?;
        let entries = std::fs::read_dir(&libs).with_context(|| libs.display().to_string())?;
        let mut jars: Vec<String> = entries
            .flatten()
            .map(|e| e.path().display().to_string())
            .collect();
        jars.retain(|path| path.ends_with(".jar"));
        jars.sort();
        ensure!(!jars.is_empty(), "{} holds no jars", libs.display());
        let class_path = jars.join(":");
        let hash = xxhash_rust::xxh3::xxh3_64(class_path.as_bytes());
        Ok(Self {
            class_path,
            archive: cache.join(format!("kafka-{hash:x}.jsa")),
        })
    }

    pub(super) fn has_archive(&self) -> bool {
        self.archive.is_file()
    }

    /// A JVM in a namespace. The caller adds the class and its arguments.
    pub(super) fn command(&self, namespace: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", netns::path(namespace).display()))
            .args(["java", "-XX:-UsePerfData"])
            .args(QUICK_JVM)
            .args(["-Xms256m", "-Xlog:disable", "-cp", &self.class_path])
            // Kafka looks up the host's name, and no name server answers in a namespace.
            .arg("-Djdk.net.hosts.file=/etc/hosts")
            .stdin(Stdio::null());
        if self.has_archive() {
            command.arg(format!("-XX:SharedArchiveFile={}", self.archive.display()));
        }
        command
    }

    /// Writes the archive from the list of classes that a running broker keeps.
    pub(super) fn write_archive(&self, namespace: &str, loaded: &Path) -> Result<()> {
        let text = std::fs::read_to_string(loaded).with_context(|| loaded.display().to_string())?;
        let (whole_lines, _) = text.rsplit_once('\n').unwrap_or_default();
        let (list, partial) = (
            loaded.with_extension("whole"),
            self.archive.with_extension("part"),
        );
        std::fs::write(&list, whole_lines)?;
        let mut dump = self.command(namespace);
        dump.arg("-Xshare:dump")
            .arg(format!("-XX:SharedClassListFile={}", list.display()))
            .arg(format!("-XX:SharedArchiveFile={}", partial.display()));
        output_of(dump, LATER)?;
        Ok(std::fs::rename(partial, &self.archive)?)
    }
}
