//! Starts a node: binds its sockets, recovers the log, creates the node and spawns the driver.

use std::mem::DropGuard;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_channel::Receiver;
use quorate_core::balance::Viewpoint;
use quorate_core::durable::segments::{Loaded, Writer};
use quorate_core::node::ValidConfig;
use quorate_core::raft::Role;
use quorate_core::recording::Start;
use quorate_core::seed::Stream;

use super::{ClusterNetworkManager, Running, Setup};
use crate::access::Access;
use crate::config::HttpConfig;
use crate::discovery;
use crate::disk::{self, DiskError};
use crate::driver::{Driver, DriverParts};
use crate::error::StartError;
use crate::http::HttpListeners;
use crate::last_boot;
use crate::mailbox::MAILBOX;
use crate::node_context::{NodeContext, NodeContextParts};
use crate::recorder;
use crate::runtime::Runtime;
use crate::services::Services;
use crate::tasks::spawn_holding;
use crate::wal_writer;
use crate::yielding::yield_on_error;

/// The resources that must exist before the node is created.
pub(super) struct Prepared<L> {
    listener: L,
    listens_on: SocketAddr,
    http: HttpListeners<L>,
    config: ValidConfig,
    loaded: Loaded,
    last_boot: u64,
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Recovers the node from its log, binds its address and starts it. Returns when it accepts
    /// connections. A node that is the only entry in its `voters` forms a cluster by itself. Any
    /// other node waits until it calls `join_cluster` or another node contacts it.
    ///
    /// If this future is dropped, the node either has not started, and `start` may be called again,
    /// or it continues to start, and `start` returns `AlreadyStarted`. In the first case its log
    /// may stay locked until the last handle is dropped. A node that has not started keeps its
    /// participant and hooks, so a handle inside one of them is never dropped.
    ///
    /// # Errors
    /// [`StartError`]. `start` may be called again, except after `AlreadyStarted`, `Stopped` and
    /// `Halted`.
    pub async fn start(&self) -> Result<(), StartError> {
        let setup = self.inner.setup.lock().take();
        let setup = setup.ok_or_else(|| match self.inner.is_stopped.load(Ordering::Relaxed) {
            true => StartError::Stopped,
            false => StartError::AlreadyStarted,
        })?;
        // A start that fails or is dropped leaves the setup to the next one. After a shutdown
        // there is no next one, and the setup would keep the log locked.
        let mut setup = DropGuard::new(setup, |unused| {
            let mut slot = self.inner.setup.lock();
            if !self.inner.is_stopped.load(Ordering::Relaxed) {
                *slot = Some(unused);
            }
        });
        // The port may belong to a node that was dropped, and that needs this thread to stop.
        let prepared = yield_on_error::<S, _, _>(self.prepare(&mut setup).await).await?;
        let started = self.launch_unless_stopped(DropGuard::dismiss(setup), prepared)?;
        started.recv().await.map_err(|_| match self.halted() {
            Some(reason) => StartError::Halted { reason },
            None => StartError::Stopped,
        })
    }

    fn launch_unless_stopped(
        &self,
        setup: Setup,
        prepared: Prepared<S::Listener>,
    ) -> Result<Receiver<()>, StartError> {
        let _locked = self.inner.setup.lock();
        if self.inner.is_stopped.load(Ordering::Relaxed) {
            return Err(StartError::Stopped);
        }
        Ok(self.launch(setup, prepared))
    }

    pub(super) async fn prepare(
        &self,
        setup: &mut Setup,
    ) -> Result<Prepared<S::Listener>, StartError> {
        let (runtime, address) = (&self.inner.runtime, setup.listen);
        let failed = |error| StartError::Listen { address, error };
        let listener = runtime.listen(address).await.map_err(failed)?;
        let listens_on = runtime.local_addr(&listener).map_err(failed)?;
        let http = self.listen_for_http(setup.http).await?;
        let mut config = setup.config.clone();
        config.address = match setup.advertise {
            Some(address) => address,
            None => reachable(listens_on).ok_or(StartError::NoAddress {
                address: listens_on,
            })?,
        };
        let config = config.validate()?;
        let loaded = match disk::recover(setup.disk.as_mut(), &self.inner.name).await {
            Ok(loaded) => loaded,
            Err(error) => {
                setup.disk.release();
                return Err(error.into());
            }
        };
        let last_boot = disk::last_boot(runtime, setup.last_boot.clone()).await;
        let last_boot = last_boot.inspect_err(|_| setup.disk.release())?;
        if last_boot.outdates(&loaded.durable) {
            setup.disk.release();
            let file = last_boot.file;
            return Err(DiskError::Outdated { file }.into());
        }
        if loaded.torn > 0 {
            let (node, bytes) = (self.inner.name.node, loaded.torn);
            tracing::warn!(%node, bytes, "cut off the torn end of the write-ahead log");
        }
        Ok(Prepared {
            listener,
            listens_on,
            http,
            config,
            loaded,
            last_boot: last_boot.boot,
        })
    }

    async fn listen_for_http(
        &self,
        wanted: HttpConfig,
    ) -> Result<HttpListeners<S::Listener>, StartError> {
        let (endpoints, listen) = self.listen_if(wanted.listen).await?;
        let (agent, agent_listen) = self.listen_if(wanted.agent_listen).await?;
        let addresses = HttpConfig {
            listen,
            agent_listen,
        };
        Ok(HttpListeners {
            endpoints,
            agent,
            addresses,
        })
    }

    /// Binds `address` if there is one, and returns the listener and its local address.
    async fn listen_if(
        &self,
        address: Option<SocketAddr>,
    ) -> Result<(Option<S::Listener>, Option<SocketAddr>), StartError> {
        let Some(address) = address else {
            return Ok((None, None));
        };
        let failed = |error| StartError::Listen { address, error };
        let runtime = &self.inner.runtime;
        let listener = runtime.listen(address).await.map_err(failed)?;
        let listens_on = runtime.local_addr(&listener).map_err(failed)?;
        Ok((Some(listener), Some(listens_on)))
    }

    /// Spawns the tasks. The returned channel receives a value when the node has started.
    pub(super) fn launch(&self, setup: Setup, prepared: Prepared<S::Listener>) -> Receiver<()> {
        let Prepared {
            listener,
            listens_on,
            http,
            config,
            loaded,
            last_boot,
        } = prepared;
        let (mailbox, driver_events) = async_channel::bounded(MAILBOX);
        let (calls, driver_calls) = async_channel::bounded(MAILBOX);
        let (handles_token, handles) = async_channel::bounded(1);
        let (wal_writer_token, wal_writer_finished) = async_channel::bounded::<!>(1);
        let (finished_token, finished) = async_channel::bounded::<!>(1);
        let (started, has_started) = async_channel::bounded(1);
        let known = setup.known_members;
        // The core limits how much may wait for the disk.
        let (wal_writer, records) = async_channel::unbounded();
        let runtime = &self.inner.runtime;
        let (context, tasks) = NodeContext::new(NodeContextParts {
            runtime: runtime.clone(),
            name: self.inner.name.clone(),
            access: Access::new(setup.settings, setup.authorizer),
            transport: config.transport.clone(),
            proposal_timeout: config.control.proposal_timeout,
            leave_timeout: config.membership.leave_timeout,
            election_timeout: config.raft.election_timeout_max,
            mailbox: mailbox.clone(),
            calls,
            inbox: self.inner.inbox.clone(),
            event_bus: self.inner.event_bus.clone(),
            viewpoint: Viewpoint {
                zone: config.zone.clone(),
                datacenters: config.datacenters.clone(),
            },
            routing_seed: setup.seed.stream(Stream::Balance).word(),
            services: Services::new(setup.participant).into(),
            recordings: setup.recording.as_ref().map(|it| it.directory.clone()),
            data: known.as_deref().and_then(Path::parent).map(Path::to_owned),
        });
        let (address, log, seed) = (config.address, Writer::after(&loaded), setup.seed.clone());
        // Since this log was written, the node may have run on another disk, in a later boot.
        let mut durable = loaded.durable;
        durable.boot = durable.boot.max(disk::boot_by_clock()).max(last_boot);
        let start = Start {
            config,
            durable,
            last: loaded.last,
            seed: setup.seed,
            now: runtime.now(),
        };
        let node = start.node();
        if let Some(file) = setup.last_boot {
            let written = save_boot_when_voter(context.clone(), file, node.view().me().boot);
            context.tasks.spawn(written);
        }
        let (recorder, recorder_finished) =
            recorder::launch(runtime, setup.recording, start, &context.recorder_token);
        let writing = wal_writer::write(runtime.clone(), setup.disk, records, mailbox);
        spawn_holding(runtime, Box::pin(writing), wal_writer_token);
        let (found, resolver) = (setup.discovery, setup.resolver);
        let found = found.on_interface_of(listens_on, address);
        let own = (listens_on, address.port());
        discovery::launch(&context, found, &resolver, &seed, own, known);
        let http_addresses = http.addresses;
        let parts = DriverParts {
            context: context.clone(),
            node,
            address,
            mailbox: driver_events,
            calls: driver_calls,
            handles,
            tasks,
            wal_writer,
            wal_writer_finished,
            recorder,
            recorder_finished,
            listener: Some(listener),
            http: Some(http),
            started,
            restart_method: setup.restart_method,
        };
        let driver = Driver::new(parts, log);
        let running = Running {
            context,
            listens_on,
            http: http_addresses,
            finished,
            _handles: handles_token,
        };
        let _only_once = self.inner.running.set(running);
        spawn_holding(runtime, Box::pin(driver.run()), finished_token);
        has_started
    }
}

/// Writes the boot to `file` once this node votes. If that fails, it tries for ten minutes.
async fn save_boot_when_voter<S: Runtime>(context: Arc<NodeContext<S>>, file: PathBuf, boot: u64) {
    const AGAIN: Duration = Duration::from_secs(1);
    let mut events = context.event_bus.subscribe();
    let origin = loop {
        let view = context.published.view();
        // A node knows a leader only when its log holds its boot.
        let view = view.filter(|it| it.status.leader.is_some() && it.status.waiting.is_none());
        let view = view.filter(|it| it.status.role != Role::Learner);
        if let Some(origin) = view.map(|it| it.origin)
            && let (Some(id), Some(generation)) = (origin.bootstrap_id, origin.generation)
        {
            break (id, generation);
        }
        // No event reports that the origin is known.
        let next = context.runtime.within(AGAIN, events.next());
        if matches!(
            context.tasks.until_stopped(next).await,
            None | Some(Some(None))
        ) {
            return;
        }
    };
    for _attempt in 0..600 {
        let file = file.clone();
        let write = move || last_boot::write(&file, boot, origin);
        let Err(error) = context.runtime.blocking(write).await.flatten() else {
            return;
        };
        tracing::debug!(%error, "cannot save the boot in the home directory");
        if last_boot::is_home_unusable(&error) || !context.tasks.pause(AGAIN).await {
            return;
        }
    }
}

/// Returns the address at which other nodes reach a listener. For a wildcard listener, that is the
/// address of the outbound interface. To find it, this asks the system for the route to an address
/// reserved for documentation, without sending anything.
fn reachable(listener: SocketAddr) -> Option<SocketAddr> {
    if !listener.ip().is_unspecified() {
        return Some(listener);
    }
    let source = |far: IpAddr| {
        let socket = UdpSocket::bind((listener.ip(), 0)).ok()?;
        socket.connect((far, 9)).ok()?;
        let ip = socket.local_addr().ok()?.ip().to_canonical();
        // Other hosts cannot dial `fe80::1` without the name of an interface.
        let needs_scope = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        (!ip.is_unspecified() && !ip.is_loopback() && !needs_scope).then_some(ip)
    };
    let far = Ipv4Addr::new(192, 0, 2, 1);
    let ip = match listener {
        SocketAddr::V4(_) => source(far.into()),
        // The mapped address has a route only where IPv6 sockets take IPv4, too.
        SocketAddr::V6(_) => source([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1].into())
            .or_else(|| source(far.to_ipv6_mapped().into())),
    };
    Some((ip?, listener.port()).into())
}
