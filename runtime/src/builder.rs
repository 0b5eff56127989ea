//! [`Builder`], which configures a node before it starts.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::durable::backup::Backup;
use quorate_core::id::{NodeId, RoleName, Zone};
use quorate_core::node::{Config, ConfigError, Problem};
use quorate_core::placement::{Placement, RoleSpec};
use quorate_core::seed::Seed;
use rustls::crypto::CryptoProvider;

use crate::config::{self, CONFIG_FILE, FromFile, HttpConfig};
use crate::discovery::known_members;
use crate::discovery::sources::{self, Discovery, Resolver};
use crate::disk::{self, Disk, FileDisk};
use crate::error::StartError;
use crate::handle::{ClusterNetworkManager, Setup};
use crate::holder::Holder;
use crate::identity::{Identity, IdentityError};
use crate::last_boot;
use crate::link::external::{Authorizer, Operation};
use crate::participant::{AnyParticipant, Participant};
use crate::recorder::Recording;
use crate::recovery::{StoppedNode, Survivor};
use crate::restart::{self, RestartMethod};
use crate::runtime::Runtime;
use crate::sql::{Analyser, SqlDialect};
use crate::tls::{self, Settings};

/// The environment variable that names the home directory.
pub const HOME_VARIABLE: &str = "QUORATE_HOME";
/// The home directory when the variable is not set.
pub const HOME_DEFAULT: &str = "quorate";
/// The data directory inside the home directory.
pub const DATA_DIRECTORY: &str = "data";

type Adjustment = Box<dyn FnOnce(&mut Config) + Send>;

/// Configures a node before it starts. Every option has a default, mostly read from the files in
/// the home directory.
pub struct Builder<S: Runtime> {
    runtime: S,
    home: Option<PathBuf>,
    listen: SocketAddr,
    advertise: Option<SocketAddr>,
    identity: Option<Identity>,
    adjustments: Vec<Adjustment>,
    data: Option<PathBuf>,
    disk: Option<Box<dyn Disk>>,
    seed: Option<Seed>,
    recording: Option<Recording>,
    discovery: Option<Discovery>,
    http: Option<HttpConfig>,
    resolver: Resolver,
    provider: Option<Arc<CryptoProvider>>,
    authorizer: Authorizer,
    sql_dialect: SqlDialect,
    volatile_functions: Vec<String>,
    participant: Option<Arc<dyn AnyParticipant>>,
    restart_method: RestartMethod,
}

impl<S: Runtime> fmt::Debug for Builder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("home", &self.home)
            .field("listen", &self.listen)
            .field("advertise", &self.advertise)
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl<S: Runtime> Builder<S> {
    /// Like [`ClusterNetworkManager::builder`], on a runtime that is not the default one.
    #[must_use]
    pub fn new(runtime: S, listen: SocketAddr) -> Builder<S> {
        Builder {
            runtime,
            home: None,
            listen,
            advertise: None,
            identity: None,
            adjustments: Vec::new(),
            data: None,
            disk: None,
            seed: None,
            recording: None,
            discovery: None,
            http: None,
            resolver: sources::system_resolver(),
            provider: None,
            authorizer: Arc::new(|_, _| true),
            sql_dialect: SqlDialect::default(),
            volatile_functions: Vec::new(),
            participant: None,
            restart_method: RestartMethod::default(),
        }
    }

    /// Sets the home directory, which holds the identity, `quorate.toml` and the data. Default:
    /// `$QUORATE_HOME`, or `./quorate`. A voter also writes its boot there, if it can, so that it
    /// notices an old copy of its log.
    #[must_use]
    pub fn home(mut self, directory: impl Into<PathBuf>) -> Self {
        self.home = Some(directory.into());
        self
    }

    /// Sets the address at which other nodes reach this one. Default: `address` in `quorate.toml`,
    /// or else the listening address. For a wildcard address, the node uses the address of the
    /// machine's outbound interface.
    #[must_use]
    pub fn advertise(mut self, address: SocketAddr) -> Self {
        self.advertise = Some(address);
        self.configure(move |config| config.address = address)
    }

    /// Sets this node's certificate, key and trusted authorities. Default: the files in the home
    /// directory.
    #[must_use]
    pub fn identity(mut self, identity: Identity) -> Self {
        self.identity = Some(identity);
        self
    }

    /// Changes the configuration, after `quorate.toml` is read. May be called several times.
    ///
    /// A change of `address` acts like [`advertise`](Self::advertise), and the later call wins.
    /// `cluster` and `node` come from the certificate: [`build`](Self::build) fails with
    /// [`StartError::Config`] if `adjust` changes them.
    #[must_use]
    pub fn configure(mut self, adjust: impl FnOnce(&mut Config) + Send + 'static) -> Self {
        self.adjustments.push(Box::new(adjust));
        self
    }

    /// Sets the voters that bootstrap the cluster. Use the same list on all nodes.
    #[must_use]
    pub fn voters(self, voters: impl IntoIterator<Item = NodeId>) -> Self {
        let voters: Vec<NodeId> = voters.into_iter().collect();
        self.configure(move |config| config.voters = voters)
    }

    /// Adds a role, which the cluster keeps assigned to a node according to `placement`.
    #[must_use]
    pub fn role(self, name: RoleName, placement: Placement) -> Self {
        self.configure(move |config| config.roles.push(RoleSpec::new(name, placement)))
    }

    /// Sets this node's zone, which is its failure domain.
    #[must_use]
    pub fn zone(self, zone: Zone) -> Self {
        self.configure(move |config| config.zone = Some(zone))
    }

    /// Makes this node a witness: it stores the control log and votes, but holds no data. It gets
    /// no roles and no routed requests, and leads only when no other node can.
    #[must_use]
    pub fn witness(self) -> Self {
        self.configure(|config| config.witness = true)
    }

    /// Sets the directory of the write-ahead log. Default: `data` in the home directory.
    /// `quorate recover` and `restore` know only the default, so make that a symbolic link to it.
    #[must_use]
    pub fn data_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.data = Some(directory.into());
        self
    }

    /// Stores the write-ahead log on a custom [`Disk`] instead of in files. Unless you also set
    /// [`data_dir`](Self::data_dir), the node then does not remember the addresses of members, and
    /// fetches states on disk into the system's temporary directory.
    #[must_use]
    pub fn disk(mut self, disk: Box<dyn Disk>) -> Self {
        self.disk = Some(disk);
        self
    }

    /// Sets the seed of the node's random numbers, as a simulation needs to. Default: a new seed at
    /// each start.
    #[must_use]
    pub fn seed(mut self, seed: Seed) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Records the node's inputs, so that its run can be replayed offline. Default: `recorder` of
    /// `quorate.toml`; without that, nothing is recorded.
    #[must_use]
    pub fn record(mut self, recording: Recording) -> Self {
        self.recording = Some(recording);
        self
    }

    /// Sets where the node looks for other members. Default: `discovery` of `quorate.toml`. Without
    /// that, the node uses only the addresses passed to `join_cluster` and `add_node`, and those of
    /// members that it remembers from its last run.
    #[must_use]
    pub fn discover(mut self, discovery: Discovery) -> Self {
        self.discovery = Some(discovery);
        self
    }

    /// Sets the addresses at which this node answers load balancers, Prometheus and browsers.
    /// Default: `http` of `quorate.toml`; without that, the node serves no HTTP.
    #[must_use]
    pub fn http(mut self, http: HttpConfig) -> Self {
        self.http = Some(http);
        self
    }

    /// Sets how this node restarts during a rolling restart. Default: the process exits, for its
    /// supervisor to start it again.
    #[must_use]
    pub fn restart_by(mut self, method: RestartMethod) -> Self {
        self.restart_method = method;
        self
    }

    /// Replaces the operating system's resolver for seed names, for example with a client of a
    /// service registry. `resolve` may block. It runs on a thread of its own, outside the async
    /// runtime.
    #[must_use]
    pub fn resolver(
        mut self,
        resolve: impl Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        self.resolver = Arc::new(resolve);
        self
    }

    /// Replaces the rustls crypto provider in this node's connections. [`Identity`] and clients
    /// still use [`tls::provider`]. To replace that too, turn off the feature `ring`.
    #[must_use]
    pub fn crypto(mut self, provider: Arc<CryptoProvider>) -> Self {
        self.provider = Some(provider);
        self
    }

    /// Sets the SQL dialect of the queries passed to `route_query`. Default:
    /// [`SqlDialect::Generic`].
    #[must_use]
    pub fn sql_dialect(mut self, dialect: SqlDialect) -> Self {
        self.sql_dialect = dialect;
        self
    }

    /// Adds SQL functions that have side effects. A query that calls one is routed to the owner,
    /// like a write. Common ones, such as `nextval`, are built in.
    #[must_use]
    pub fn volatile_functions<'a>(mut self, names: impl IntoIterator<Item = &'a str>) -> Self {
        let names = names.into_iter().map(str::to_owned);
        self.volatile_functions.extend(names);
        self
    }

    /// Restricts what operators and clients may do on this node. An operation must be allowed by
    /// the table of rights (`docs/security.md`), and `authorize` must return true for it.
    /// `authorize` runs on the node's own tasks and must not block.
    ///
    /// ```
    /// # use quorate_runtime::{Builder, Operation, control, core::node::Command, runtime::Runtime};
    /// # fn narrowed<S: Runtime>(builder: Builder<S>) -> Builder<S> {
    /// // Clients change only the registers below `billing/`, and cannot use the state `keys`.
    /// builder.authorize(|_holder, operation| match operation {
    ///     Operation::Command(Command::Propose {
    ///         command:
    ///             control::Command::Write { key, .. }
    ///             | control::Command::WriteIf { key, .. }
    ///             | control::Command::Delete { key, .. },
    ///         ..
    ///     }) => key.starts_with("billing/"),
    ///     Operation::Command(Command::Propose {
    ///         command: control::Command::Machine(command),
    ///         ..
    ///     }) => command.machine.as_str() != "keys",
    ///     Operation::Ask(state) => state.as_str() != "keys",
    ///     _ => true,
    /// })
    /// # }
    /// ```
    ///
    /// If you call this several times, every function must allow the operation. If one panics, the
    /// operation is forbidden.
    #[must_use]
    pub fn authorize(
        mut self,
        authorize: impl Fn(&Holder, Operation<'_>) -> bool + Send + Sync + 'static,
    ) -> Self {
        let earlier = self.authorizer;
        self.authorizer = Arc::new(move |who, what| earlier(who, what) && authorize(who, what));
        self
    }

    /// Lets this host take part in transactions. Without a participant, every transaction with
    /// operations for this node aborts.
    #[must_use]
    pub fn participant(mut self, participant: impl Participant) -> Self {
        self.participant = Some(Arc::new(participant));
        self
    }

    /// Abandons a damaged or lost log, so that the node is rebuilt from its peers at its next
    /// start. Afterwards call `build`, `start` and `join_cluster` as usual. Call this once,
    /// deliberately, after a disk was replaced or a start failed with
    /// [`DiskError::Corrupt`](crate::DiskError::Corrupt) or `Outdated`. Never make it part of an
    /// ordinary start.
    ///
    /// The node takes no part in decisions until a majority of the other voters has demoted it, so
    /// it cannot contradict a vote or acknowledgement that it has forgotten. Without such a
    /// majority it waits indefinitely. The damaged segments stay in the data directory, in
    /// `quarantine-1` and so on. See `docs/wal.md`. If the future is dropped, call it again: until
    /// then the node may fail to start.
    ///
    /// The builder needs the identity of the node, so that it never abandons the log of another.
    /// Before the cluster's first start, empty the directory instead: the other initial voters
    /// would take a node that is being rebuilt for a member of an existing cluster.
    ///
    /// # Errors
    /// [`StartError`]; [`DiskError::Whole`](crate::DiskError::Whole) when there is nothing to
    /// rebuild, which includes a log that was already rebuilt. If a write fails, the node does not
    /// start until a later call succeeds.
    pub async fn rebuild(self) -> Result<(), StartError> {
        let mut token = [0; 8];
        token.copy_from_slice(&self.runtime.entropy()[..8]);
        Ok(self
            .stopped()
            .await?
            .rebuild(u64::from_le_bytes(token))
            .await?)
    }

    /// Summarises this node's log, so that you can choose the survivor to recover a cluster from.
    /// The node must be stopped. This does not change the log, and neither does dropping the
    /// future. But it creates and locks a file in the data directory, which must be writable.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn examine(self) -> Result<Survivor, StartError> {
        Ok(self.stopped().await?.examine().await?)
    }

    /// Makes this node the only voter of a new generation of its cluster, which starts with
    /// everything in this node's log. Use it when a majority of the voters is permanently lost.
    /// Choose the most advanced survivor, because entries that only other nodes have are lost.
    /// Returns the summary of the log before the recovery. `docs/recovery.md` is the runbook.
    ///
    /// The node must be stopped, and becomes the leader at its next start. It refuses all other
    /// nodes until they return with empty data directories. If the future is dropped, the recovery
    /// may or may not have happened: check the generation with [`examine`](Self::examine).
    ///
    /// # Errors
    /// [`StartError`]. The recovery has not happened then, unless a write failed partway: check
    /// with [`examine`](Self::examine).
    pub async fn recover(self) -> Result<Survivor, StartError> {
        Ok(self.stopped().await?.recover().await?)
    }

    /// Restores a backup: this node becomes the only voter of a new generation of the cluster,
    /// which starts with the backup's state. The node must have no log. If the future is dropped,
    /// the restore may or may not have happened: check with [`examine`](Self::examine).
    ///
    /// # Errors
    /// [`StartError`]; [`DiskError::InTheWay`](crate::DiskError::InTheWay) when the node already
    /// has a log.
    pub async fn restore(self, backup: &Backup) -> Result<(), StartError> {
        Ok(self.stopped().await?.restore(backup).await?)
    }

    async fn stopped(self) -> Result<StoppedNode, StartError> {
        let home = self.home.unwrap_or_else(default_home);
        let data = self.data.unwrap_or_else(|| home.join(DATA_DIRECTORY));
        let read = read_home(&self.runtime, home.clone(), self.identity, self.listen).await?;
        let Some(name) = read.0.node() else {
            return Err(StartError::NotANode(read.0.subject().clone()));
        };
        let log = self.disk;
        let file = log.is_none().then(|| last_boot::file_of(&home, name.node));
        let last_boot = disk::last_boot(&self.runtime, file).await?;
        let log = log.unwrap_or_else(|| Box::new(FileDisk::new(self.runtime, data)));
        let mut config = read.1.config;
        for adjust in self.adjustments {
            adjust(&mut config);
        }
        let is_witness = config.witness;
        Ok(StoppedNode {
            name,
            log,
            is_witness,
            last_boot,
        })
    }

    /// Reads the identity and the configuration, and returns a node that has not started. The
    /// bounds of the settings are checked by `start`. It binds no socket and writes no file.
    /// Dropping the future changes nothing.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn build(self) -> Result<ClusterNetworkManager<S>, StartError> {
        restart::note_program();
        let Builder {
            runtime,
            listen,
            identity,
            adjustments,
            disk,
            seed,
            recording,
            discovery,
            http,
            resolver,
            restart_method,
            ..
        } = self;
        let has_data_dir = disk.is_none() || self.data.is_some();
        // The host may change its working directory while the node runs.
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        let home = absolute(self.home.unwrap_or_else(default_home));
        let data = self
            .data
            .map_or_else(|| home.join(DATA_DIRECTORY), absolute);
        let restricted_by = Some(Arc::from(home.as_path()));
        let (identity, from_file) = read_home(&runtime, home.clone(), identity, listen).await?;
        let FromFile {
            mut config,
            sets_address,
            ..
        } = from_file;
        let recording = recording.or(from_file.recording);
        let discovery = discovery.unwrap_or(from_file.discovery);
        let mut problems = recording.as_ref().map_or_default(Recording::problems);
        problems.extend(discovery.problems());
        let default_address = config.address;
        for adjust in adjustments {
            adjust(&mut config);
        }
        let Some(name) = identity.node() else {
            return Err(StartError::NotANode(identity.subject().clone()));
        };
        problems.extend(contradiction("cluster", &config.cluster, &name.cluster));
        problems.extend(contradiction("node", &config.node, &name.node));
        if !problems.is_empty() {
            return Err(ConfigError { problems }.into());
        }
        let is_set = sets_address || self.advertise.is_some() || config.address != default_address;
        let advertise = is_set.then_some(config.address);
        let provider = self.provider.unwrap_or_else(tls::provider);
        let settings = Settings::restricted(&identity, provider, restricted_by)?;
        let known_members = has_data_dir.then(|| data.join(known_members::FILE));
        let last_boot = disk.is_none().then(|| last_boot::file_of(&home, name.node));
        let setup = Setup {
            config,
            listen,
            advertise,
            settings,
            authorizer: self.authorizer,
            participant: self.participant,
            disk: disk.unwrap_or_else(|| Box::new(FileDisk::new(runtime.clone(), data))),
            seed: seed.unwrap_or_else(|| Seed::from_bytes(runtime.entropy())),
            recording,
            discovery,
            http: http.unwrap_or(from_file.http),
            resolver,
            known_members,
            last_boot,
            restart_method,
        };
        let analyser = Analyser::new(self.sql_dialect, self.volatile_functions);
        Ok(ClusterNetworkManager::from_setup(
            runtime, name, setup, analyser,
        ))
    }
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Creates a node that will listen on `listen`. Its identity (`ca.pem`, `node.pem`,
    /// `node.key`), its optional configuration (`quorate.toml`) and its data are in
    /// `$QUORATE_HOME`, or in `./quorate`. Dropping the future changes nothing.
    ///
    /// # Errors
    /// [`StartError`]; if the identity is missing, the message names the command that creates one.
    pub async fn new(listen: SocketAddr) -> Result<Self, StartError> {
        Self::builder(listen).build().await
    }

    /// Returns a [`Builder`] for a node that will listen on `listen`. Port 0 lets the system choose
    /// the port.
    #[must_use]
    pub fn builder(listen: SocketAddr) -> Builder<S> {
        Builder::new(S::default(), listen)
    }
}

/// Returns the effective settings of the node in `home` as `quorate.toml` text, without
/// `[identity]`, `[http]`, `[discovery]` and `[recorder]`. Reads the directory as a start does, and
/// blocks.
///
/// # Errors
/// The [`StartError`] that a start would report for the certificate or the configuration.
pub fn effective_config(home: impl Into<PathBuf>) -> Result<String, StartError> {
    let (_, from_file) = read_files(home.into(), None, ([127, 0, 0, 1], 7000).into())?;
    let recording = from_file.recording.as_ref();
    let mut problems = recording.map_or_default(Recording::problems);
    problems.extend(from_file.discovery.problems());
    match from_file.config.validate() {
        Err(error) => problems.extend(error.problems),
        Ok(config) if problems.is_empty() => {
            return Ok(config::describe(&config, from_file.sets_address));
        }
        Ok(_) => {}
    }
    Err(ConfigError { problems }.into())
}

/// Returns a problem if `configure` has changed a key that comes from the certificate.
fn contradiction<T: PartialEq + fmt::Display>(
    key: &'static str,
    configured: &T,
    certified: &T,
) -> Option<Problem> {
    (configured != certified).then(|| Problem {
        key,
        what: format!("`configure` sets {configured}, the certificate says {certified}; remove it"),
    })
}

fn default_home() -> PathBuf {
    std::env::var_os(HOME_VARIABLE).map_or_else(|| PathBuf::from(HOME_DEFAULT), PathBuf::from)
}

async fn read_home<S: Runtime>(
    runtime: &S,
    home: PathBuf,
    identity: Option<Identity>,
    listen: SocketAddr,
) -> Result<(Identity, FromFile), StartError> {
    let unread = |error| {
        StartError::Identity(IdentityError::Unreadable {
            file: PathBuf::new(),
            error,
        })
    };
    let read = runtime.blocking(move || read_files(home, identity, listen));
    read.await.map_err(unread)?
}

fn read_files(
    home: PathBuf,
    identity: Option<Identity>,
    listen: SocketAddr,
) -> Result<(Identity, FromFile), StartError> {
    let is_given = identity.is_some();
    let mut identity = match identity.map_or_else(|| Identity::load(&home), Ok) {
        Err(IdentityError::Config(error)) => return Err(error.into()),
        identity => identity?,
    };
    let Some(name) = identity.node() else {
        return Err(StartError::NotANode(identity.subject().clone()));
    };
    let preset = Config::lan(name.cluster.clone(), name.node, listen);
    let from_file = config::load(&home.join(CONFIG_FILE), preset, &name)?;
    if is_given {
        // The host passed the identity in, so the host also reloads it.
        identity.source = None;
    }
    Ok((identity, from_file))
}
