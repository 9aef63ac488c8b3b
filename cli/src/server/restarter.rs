//! How a drill ends this process: on a real cluster, only if something would start it again.

use holdfast_common::config::{ConfigError, Configuration, kubernetes, options, yarn};
use holdfast_local::supervisor::RESTARTER_VARIABLE;
use holdfast_runtime::faults::{self, RestartCheck};
use nix::sys::signal::{Signal, kill};
use nix::unistd::getpid;
use std::os::unix::process::parent_id;
use std::process::{Command, Stdio};

/// The values of systemd's `Restart=` that cover a process killed by a signal.
const RESTARTS_AFTER_KILL: [&str; 4] = ["always", "on-failure", "on-abnormal", "on-abort"];
/// The exit code that a shell reports for SIGKILL.
const KILLED: i32 = 137;

#[derive(Debug, thiserror::Error)]
#[error("{0}; if something else restarts it, set '{key}: true'", key = options::DRILL_ASSUME_RESTART.info.key)]
struct UnknownRestarter(SupervisorGap);

/// Why no known supervisor would restart this process.
#[derive(Debug, thiserror::Error)]
enum SupervisorGap {
    #[error("it does not run under Holdfast's supervisor with restarts, systemd, Kubernetes or YARN")]
    Unsupervised,
    #[error("failed to ask systemctl about {0}: {1}")]
    Systemctl(String, std::io::Error),
    #[error("systemd does not list it as the main process of {0}")]
    NotMainProcess(String),
    #[error("{unit} has Restart={policy}")]
    Policy { unit: String, policy: String },
}

/// Lets this process inject the faults of drills, if its settings allow that.
pub(super) fn allow_drills(config: &Configuration) -> Result<(), ConfigError> {
    if !config.get(&options::DRILL_ENABLED)? {
        return Ok(());
    }
    tracing::info!(
        "'{}' is set: the admin token can make this process fail",
        options::DRILL_ENABLED.info.key
    );
    let is_set = |variable| std::env::var_os(variable).is_some();
    // Kubernetes restarts a container when its first process ends. That is this one, or an init that has started it.
    let is_containers_command = std::process::id() == 1 || parent_id() == 1;
    let is_certain = config.get(&options::DRILL_ASSUME_RESTART)?
        || (kubernetes::applies(config) && is_set("KUBERNETES_SERVICE_HOST") && is_containers_command)
        || (yarn::applies(config) && is_set("CONTAINER_ID"));
    let check_restart: RestartCheck = Box::new(move || match is_certain {
        true => Ok(()),
        false => Ok(ask_supervisors().map_err(UnknownRestarter)?),
    });
    faults::enable(check_restart, exit_as_killed);
    Ok(())
}

/// Nothing else would end the processes of a drill that was killed. The kernel's signal at a parent's death is no alternative,
/// because it comes when the parent's thread ends.
pub(super) async fn exit_with_parent(parent: u32) {
    while parent_id() == parent {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    exit_as_killed();
}

fn exit_as_killed() {
    let _ = kill(getpid(), Signal::SIGKILL);
    // The first process of a container ignores its own SIGKILL.
    std::process::exit(KILLED);
}

/// Asked before each exit: a supervisor may have died since the start, and a unit may have been edited.
fn ask_supervisors() -> Result<(), SupervisorGap> {
    if std::env::var(RESTARTER_VARIABLE).is_ok_and(|pid| pid == parent_id().to_string()) {
        return Ok(());
    }
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let (manager, unit) = systemd_unit(&cgroups).ok_or(SupervisorGap::Unsupervised)?;
    let shown = Command::new("systemctl")
        .args([manager, "show", "--property=MainPID,Restart", "--", unit])
        .stdin(Stdio::null())
        .output()
        .map_err(|error| SupervisorGap::Systemctl(unit.to_owned(), error))?;
    check_unit(unit, &String::from_utf8_lossy(&shown.stdout), std::process::id())
}

/// The service in the text of `/proc/self/cgroup`, after the flag of `systemctl` for its manager.
fn systemd_unit(cgroups: &str) -> Option<(&'static str, &str)> {
    cgroups.lines().find_map(|line| {
        let (slices, unit) = line.rsplit_once('/')?;
        let manager = if slices.contains("/user@") {
            "--user"
        } else {
            "--system"
        };
        unit.ends_with(".service").then_some((manager, unit))
    })
}

/// `shown` has the unit's properties, as `systemctl show` prints them.
fn check_unit(unit: &str, shown: &str, pid: u32) -> Result<(), SupervisorGap> {
    let property = |prefix| {
        shown
            .lines()
            .find_map(|line| line.strip_prefix(prefix))
            .unwrap_or_default()
    };
    if property("MainPID=") != pid.to_string() {
        return Err(SupervisorGap::NotMainProcess(unit.to_owned()));
    }
    match property("Restart=") {
        policy if RESTARTS_AFTER_KILL.contains(&policy) => Ok(()),
        policy => Err(SupervisorGap::Policy {
            unit: unit.to_owned(),
            policy: policy.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_service_is_a_unit() {
        for (cgroups, expected) in [
            (
                "0::/system.slice/holdfast-worker.service\n",
                Some(("--system", "holdfast-worker.service")),
            ),
            (
                "3:cpu:/\n1:name=systemd:/system.slice/w.service\n",
                Some(("--system", "w.service")),
            ),
            (
                "0::/user.slice/user-1.slice/user@1.service/app.slice/w.service",
                Some(("--user", "w.service")),
            ),
            (
                "0::/user.slice/user-1.slice/user@1.service/app.slice/terminal.scope",
                None,
            ),
            ("0::/\n", None),
            ("", None),
        ] {
            assert_eq!(systemd_unit(cgroups), expected, "{cgroups}");
        }
    }

    #[test]
    fn systemd_restarts_only_the_main_process_of_a_unit_with_a_policy() {
        for (shown, is_restarted) in [
            ("Restart=always\nMainPID=7\n", true),
            ("MainPID=7\nRestart=on-failure\n", true),
            ("Restart=no\nMainPID=7\n", false),
            ("Restart=on-success\nMainPID=7\n", false),
            ("Restart=always\nMainPID=77\n", false),
            ("", false),
        ] {
            assert_eq!(check_unit("w.service", shown, 7).is_ok(), is_restarted, "{shown}");
        }
    }
}
