//! What the clients do: pipelined reads and writes of a few registers, or taking turns at a lock.

use crate::history::{Answer, Request, Step};
use crate::session::{ClientHost, ConnectionLoss, Session};
use rand::RngExt;
use std::time::Duration;
use tokio::time::Instant;

/// Few, so that clients meet.
const REGISTERS: u32 = 3;
/// The most requests that a client sends without waiting for a reply.
const PIPELINE_MAX: u32 = 6;
/// How often the holder of a lock looks whether it should stop.
const HOLD_STEP: Duration = Duration::from_millis(100);

/// What a client does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientRole {
    /// Reads, writes and watches the registers.
    Registers,
    /// Competes for the lock with this number. While it holds the lock it only pings, as a leading JobManager does.
    Lock(u32),
}

/// One client.
#[derive(Debug, Clone)]
pub struct ClientSpec {
    /// Unique in the history.
    pub number: u32,
    /// What it does.
    pub role: ClientRole,
    /// Its connect string.
    pub servers: Vec<String>,
    /// The session timeout that it asks for.
    pub timeout: Duration,
    /// Together with its number, this decides all that it does.
    pub seed: u64,
}

/// Runs a client. It returns after a last round, which begins at [`ClientHost::is_stopping`]. So it returns only if a server
/// works, and if the sessions that other clients have abandoned with a lock expire.
pub async fn run_client(host: &impl ClientHost, spec: &ClientSpec) {
    let mut session = Session::new(host, spec);
    match spec.role {
        ClientRole::Registers => {
            let mut client = RegisterClient {
                session: &mut session,
                last_value: u64::from(spec.number) * 1_000_000_000,
                persistent_key: spec.number % REGISTERS,
                prepared_session: 0,
            };
            while client.use_connection().await.is_err() {}
        }
        ClientRole::Lock(lock) => use_lock(&mut session, lock, spec.timeout).await,
    }
    session.close().await;
}

struct RegisterClient<'s, 'h, H: ClientHost> {
    session: &'s mut Session<'h, H>,
    last_value: u64,
    /// The register that it watches persistently. It sets one-shot watches on the others.
    persistent_key: u32,
    prepared_session: i64,
}

impl<H: ClientHost> RegisterClient<'_, '_, H> {
    async fn use_connection(&mut self) -> Result<(), ConnectionLoss> {
        self.session.connect().await;
        // A session sees the registers once its own creates are answered.
        if self.session.id != self.prepared_session {
            for key in 0..REGISTERS {
                self.session.call(Request::Create(key)).await?;
            }
            self.prepared_session = self.session.id;
        }
        self.session.send(Request::AddWatch(self.persistent_key));
        while !self.session.is_stopping() {
            self.pipeline().await?;
            let pause = Duration::from_millis(self.session.random.random_range(1..60));
            self.session.wait(pause).await?;
        }
        for key in 0..REGISTERS {
            let write = self.write(key, None);
            self.session.send(write);
            self.session.send(Request::Sync);
            self.session.call(Request::Read { key, watch: false }).await?;
        }
        Ok(())
    }

    async fn pipeline(&mut self) -> Result<(), ConnectionLoss> {
        for _ in 1..self.session.random.random_range(1..=PIPELINE_MAX) {
            let request = self.random_request();
            self.session.send(request);
            if self.session.random.random_bool(0.3) {
                let gap = Duration::from_millis(self.session.random.random_range(1..6));
                self.session.wait(gap).await?;
            }
        }
        // The session moves while the old server may still have its writes.
        if self.session.random.random_bool(0.02) {
            self.session.wait(Duration::from_millis(1)).await?;
            self.session.disconnect();
        }
        let request = self.random_request();
        self.session.call(request).await.map(drop)
    }

    fn random_request(&mut self) -> Request {
        let key = self.session.random.random_range(0..REGISTERS);
        match self.session.random.random_range(0..10) {
            0..3 => self.write(key, None),
            3 => self.write(key, self.session.versions.get(&key).copied()),
            4 => Request::Sync,
            choice => Request::Read {
                key,
                watch: choice < 8 && key != self.persistent_key,
            },
        }
    }

    fn write(&mut self, key: u32, expected: Option<i32>) -> Request {
        self.last_value += 1;
        Request::Write {
            key,
            value: self.last_value,
            expected,
        }
    }
}

async fn use_lock<H: ClientHost>(session: &mut Session<'_, H>, lock: u32, timeout: Duration) {
    loop {
        session.connect().await;
        if let Ok(true) = try_lock(session, lock).await {
            session.record(Step::Acquired { lock });
            let is_last_round = session.is_stopping();
            // Most holders are quick. Some outlast a partition that expires their session.
            let thirds = [0, 1, 2, 12][session.random.random_range(0..4)];
            let has_session = hold(session, timeout * thirds / 3).await;
            session.record(Step::Released);
            if is_last_round {
                return;
            }
            match session.random.random_range(0..8) {
                _ if !has_session => {}
                0 => session.abandon(),
                1 => session.close().await,
                // If the connection is lost, the next round finds out whether the lock is still there.
                _ => drop(session.call(Request::Unlock(lock)).await),
            }
        }
        let pause = Duration::from_millis(session.random.random_range(20..150));
        let _ = session.wait(pause).await;
    }
}

async fn try_lock<H: ClientHost>(session: &mut Session<'_, H>, lock: u32) -> Result<bool, ConnectionLoss> {
    if session.call(Request::Lock(lock)).await? == Answer::Done {
        return Ok(true);
    }
    // It may be the work of an earlier attempt whose reply was lost.
    Ok(session.call(Request::Owner(lock)).await? == Answer::Owner(session.id))
}

/// Keeps the session alive, across connections. Returns whether it is still the same.
async fn hold<H: ClientHost>(session: &mut Session<'_, H>, duration: Duration) -> bool {
    let id = session.id;
    let until = Instant::now() + duration;
    while session.id == id && Instant::now() < until && !session.is_stopping() {
        if session.wait(HOLD_STEP).await.is_err() {
            session.connect().await;
        }
    }
    session.id == id
}
