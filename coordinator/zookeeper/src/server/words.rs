//! The four-letter words, in the layout that monitoring tools parse.

use super::connection::{ClientConnection, ConnectionId, ConnectionPhase, FIRST_FRAME_BYTES_MAX, NextFrame};
use super::{ServerCore, ServerMode};
use std::fmt::Display;

/// Clients choose features by it: the release of ZooKeeper whose protocol is spoken, then this program.
const VERSION: &str = concat!("3.9.0-holdfast-", env!("CARGO_PKG_VERSION"));
/// Tools match a date after the version, in this format. The binary does not record when it was built.
const BUILT_ON: &str = "built on 01/01/1970 00:00 GMT";
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

/// The other voters, as the leader sees them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FollowerCounts {
    pub(crate) all: usize,
    /// Those that answer the leader.
    pub(crate) connected: usize,
    /// Those of them that keep up with its log.
    pub(crate) synced: usize,
}

/// Four letters in the place of the first frame's length.
pub(super) fn word_of(connection: &ClientConnection) -> Option<[u8; 4]> {
    if !matches!(connection.phase, ConnectionPhase::New) {
        return None;
    }
    match connection.next_frame(FIRST_FRAME_BYTES_MAX) {
        NextFrame::InvalidLength(letters) if letters.iter().all(u8::is_ascii_lowercase) => Some(letters),
        _ => None,
    }
}

fn lines(separator: &str, pairs: &[(&str, &dyn Display)]) -> String {
    let lines: Vec<String> = pairs
        .iter()
        .map(|(name, value)| format!("{name}{separator}{value}\n"))
        .collect();
    lines.concat()
}

impl ServerMode {
    fn as_str(self) -> &'static str {
        match self {
            Self::Standalone => "standalone",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Observer => "observer",
        }
    }
}

impl ServerCore {
    pub(super) fn answer_word(&mut self, id: ConnectionId, letters: [u8; 4]) {
        let answer = self.word_text(&String::from_utf8_lossy(&letters));
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.output.tail = answer.into_bytes();
            self.context.close(connection);
        }
    }

    fn word_text(&self, word: &str) -> String {
        let allowed = &self.context.settings.words;
        if word != "srvr" && !allowed.iter().any(|allowed| allowed == word || allowed == "*") {
            return format!("{word} is not executed because it is not in the whitelist.\n");
        }
        // Before its first confirmed heartbeat, a server's tree is still being loaded.
        let mode = self
            .context
            .mode
            .filter(|_| self.context.heartbeats.is_confirmed(1) && !self.is_stalled());
        match (word, mode) {
            ("ruok", _) => "imok".to_owned(),
            ("envi", _) => format!(
                "Environment:\nzookeeper.version={VERSION}\nos.name={}\n",
                std::env::consts::OS
            ),
            ("isro", Some(_)) => "rw".to_owned(),
            ("isro", None) => "null".to_owned(),
            ("conf", _) => self.configuration(),
            ("srvr" | "stat" | "mntr" | "cons" | "wchs" | "dump", None) => NOT_SERVING.to_owned(),
            ("srvr", Some(mode)) => {
                format!("Zookeeper version: {VERSION}, {BUILT_ON}\n{}", self.summary(mode))
            }
            ("stat", Some(mode)) => format!(
                "Zookeeper version: {VERSION}, {BUILT_ON}\nClients:\n{}\n{}",
                self.clients(),
                self.summary(mode)
            ),
            ("mntr", Some(ServerMode::Leader)) => self.metrics(ServerMode::Leader) + &self.leader_metrics(),
            ("mntr", Some(mode)) => self.metrics(mode),
            ("dump", Some(_)) => self.dump(),
            ("cons", Some(_)) => self.clients() + "\n",
            ("wchs", Some(_)) => {
                let watches = &self.context.watches;
                let watching = self
                    .connections
                    .keys()
                    .filter(|id| watches.len_of(**id) > 0)
                    .count();
                format!(
                    "{watching} connections watching {} paths\nTotal watches:{}\n",
                    watches.paths(),
                    watches.len()
                )
            }
            _ => format!("{word} is not supported.\n"),
        }
    }

    fn average_latency_ms(&self) -> String {
        let latency = &self.context.latency;
        format!("{:.4}", latency.total_ms as f64 / latency.requests.max(1) as f64)
    }

    fn summary(&self, mode: ServerMode) -> String {
        let (stats, latency, tree) = (self.stats(), &self.context.latency, &self.context.tree);
        let latencies = format!(
            "{}/{}/{}",
            latency.min_ms.unwrap_or(0),
            self.average_latency_ms(),
            latency.max_ms
        );
        lines(
            ": ",
            &[
                ("Latency min/avg/max", &latencies),
                ("Received", &stats.packets_received),
                ("Sent", &stats.packets_sent),
                ("Connections", &stats.connections),
                ("Outstanding", &stats.outstanding_requests),
                ("Zxid", &format!("{:#x}", tree.zxid())),
                ("Mode", &mode.as_str()),
                ("Node count", &tree.stats().nodes),
            ],
        )
    }

    fn metrics(&self, mode: ServerMode) -> String {
        let (stats, latency, tree) = (self.stats(), &self.context.latency, self.context.tree.stats());
        lines(
            "\t",
            &[
                ("zk_version", &format!("{VERSION}, {BUILT_ON}")),
                ("zk_server_state", &mode.as_str()),
                ("zk_avg_latency", &self.average_latency_ms()),
                ("zk_min_latency", &latency.min_ms.unwrap_or(0)),
                ("zk_max_latency", &latency.max_ms),
                ("zk_packets_received", &stats.packets_received),
                ("zk_packets_sent", &stats.packets_sent),
                ("zk_num_alive_connections", &stats.connections),
                ("zk_outstanding_requests", &stats.outstanding_requests),
                ("zk_connection_rejected", &stats.refused_connections),
                ("zk_znode_count", &tree.nodes),
                ("zk_watch_count", &stats.watches),
                ("zk_ephemerals_count", &tree.ephemerals),
                ("zk_global_sessions", &tree.sessions),
                ("zk_approximate_data_size", &tree.bytes),
                ("zk_uptime", &self.context.now_ms),
            ],
        )
    }

    fn leader_metrics(&self) -> String {
        let followers = (self.followers)();
        lines(
            "\t",
            &[
                ("zk_quorum_size", &(followers.all + 1)),
                // ZooKeeper 3.6 has renamed the first to the second.
                ("zk_followers", &followers.connected),
                ("zk_learners", &followers.connected),
                ("zk_synced_followers", &followers.synced),
            ],
        )
    }

    /// All sessions of the ensemble, and the ephemeral nodes of each.
    fn dump(&self) -> String {
        let tree = &self.context.tree;
        let mut text = format!(
            "SessionTracker dump:\nGlobal Sessions({}):\n",
            tree.stats().sessions
        );
        text.extend(
            tree.sessions()
                .map(|(id, session)| format!("{id:#x}\t{}ms\n", session.timeout_ms)),
        );
        let owners = || {
            tree.sessions()
                .filter(|(_, session)| session.ephemeral_count() > 0)
        };
        text += &format!(
            "ephemeral nodes dump:\nSessions with Ephemerals ({}):\n",
            owners().count()
        );
        for (id, session) in owners() {
            text += &format!("{id:#x}:\n");
            text.extend(session.ephemerals().flat_map(|path| ["\t", path, "\n"]));
        }
        text
    }

    fn configuration(&self) -> String {
        let settings = &self.context.settings;
        lines(
            "=",
            &[
                ("clientPort", &settings.port.map_or(-1, i32::from)),
                ("secureClientPort", &settings.secure_port.map_or(-1, i32::from)),
                ("maxClientCnxns", &settings.client_connections_max),
                ("minSessionTimeout", &settings.session_timeout_ms_min),
                ("maxSessionTimeout", &settings.session_timeout_ms_max),
                ("serverId", &settings.server_id),
            ],
        )
    }

    fn clients(&self) -> String {
        let line = |connection: &ClientConnection| {
            let (queued, session, timeout) = (connection.writes, connection.session, connection.timeout_ms);
            format!(
                " /{}[1](queued={queued},sid={session:#x},to={timeout})\n",
                connection.address
            )
        };
        self.connections
            .values()
            .filter(|connection| connection.is_open())
            .map(line)
            .collect()
    }
}
