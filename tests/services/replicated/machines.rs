//! The hosts of real nodes: directories and ports on this machine. Each connection passes a proxy, which applies the faults of the run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::net::SocketAddr;
use std::rc::Rc;

use futures::channel::oneshot;
use futures::future::join;
use streamraft::replicated::{Admin, RemoteClient, Replicated};
use streamraft::{Leadership, ReplicaConfig};
use support::folder::Folder;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::ms;
use super::process::Process;
use super::releases::{Handle, Release};
use super::state::Registers;
use super::world::World;
use crate::executor::Pid;

pub(super) const SERVICE: &str = "registers";
const PEERS_SECRET: &str = "peers-peers-peers-peers-peers-peers";
const CLIENT_SECRET: &str = "client-client-client-client-client";

/// Stands for the operators and the remote clients, whom no partition cuts off.
const OUTSIDE: u64 = 0;

/// The host that connects, and the node that listens.
type Link = (u64, u64);

struct Ports {
    peers: ReservedPort,
    clients: ReservedPort,
}

pub(super) struct Machines {
    pub(super) folder: Folder,
    ports: BTreeMap<u64, Ports>,
    /// The port of the node that operators add and remove.
    spare: ReservedPort,
    /// The proxy through which a host reaches a port.
    proxies: RefCell<BTreeMap<(u64, SocketAddr), SocketAddr>>,
}

impl Machines {
    pub(super) fn new(size: u64) -> Self {
        let ports = || Ports {
            peers: ReservedPort::new().unwrap(),
            clients: ReservedPort::new().unwrap(),
        };
        Self {
            folder: Folder::new(),
            ports: (1..=size).map(|id| (id, ports())).collect(),
            spare: ReservedPort::new().unwrap(),
            proxies: RefCell::default(),
        }
    }

    pub(super) fn start(&self, world: &Rc<World>, id: u64) {
        let Ports { peers, clients } = &self.ports[&id];
        let config = (self.config(world, id).id(id.to_string()))
            .listen(peers.address().to_string())
            .promise(ms(300))
            .drain_timeout(ms(world.pick(&[50, 300])));
        let config = match world.may_found.get() {
            true => config.new_cluster("always"),
            false => config,
        };
        // The threads of a crashed node can still hold its log and its port for clients.
        let node = until(|| {
            Replicated::<Registers>::new(config.clone())
                .and_then(|it| it.serve_clients(&clients.address().to_string(), CLIENT_SECRET))
                .map_err(|error| error.to_string())
        });
        let (node, pid) = (node.serve_queries(), world.new_pid());
        let (handle, view) = (node.handle().with_timeout(PATIENCE), node.leadership());
        let ((stop, stopped), (exit, exited)) = (oneshot::channel(), oneshot::channel());
        world.executor.spawn(Some(pid), async move {
            Release::Old.check_exit(node.run(pending::<()>(), stopped).await);
            drop(exit);
        });
        let release = (Release::Old, Handle::Old(handle));
        let process = Process::new(id, pid, release, view.clone(), stop);
        process.exited.set(Some(exited));
        world.launch(process, view);
    }

    /// Starts a node that never leads, has no faults and is in no other list. Returns its entry for a list, and its view.
    pub(super) fn start_spare(&self, world: &Rc<World>) -> (String, Leadership) {
        let id = (world.size + 1).to_string();
        let entry = format!("{id}={}", self.spare.address());
        let first = self.proxy(world, (OUTSIDE, 1), self.ports[&1].peers.address());
        let config = ReplicaConfig::new(
            SERVICE,
            [&entry, &format!("1={first}")],
            self.directory(&id),
        );
        let config = config.id(id).peers_secret(PEERS_SECRET).promise(ms(300));
        let node = Replicated::<Registers>::new(config.can_lead(false)).unwrap();
        let view = node.leadership();
        world.executor.spawn(None, async move {
            node.run(pending::<()>(), pending::<()>()).await.unwrap();
        });
        (entry, view)
    }

    pub(super) fn admin(&self, world: &Rc<World>) -> Admin {
        Admin::new(self.config(world, OUTSIDE).id("1")).unwrap()
    }

    /// Returns a client that lists the node `first` first.
    pub(super) fn client(&self, world: &Rc<World>, first: u64) -> RemoteClient<Registers> {
        let address = |id| self.proxy(world, (OUTSIDE, id), self.ports[&id].clients.address());
        let addresses = (first..=world.size).chain(1..first).map(address);
        RemoteClient::new(SERVICE, addresses.map(|it| it.to_string()), CLIENT_SECRET).unwrap()
    }

    fn config(&self, world: &Rc<World>, host: u64) -> ReplicaConfig {
        let peers = self.ports.iter().map(|(id, ports)| match *id == host {
            true => (id, ports.peers.address()),
            false => (id, self.proxy(world, (host, *id), ports.peers.address())),
        });
        let peers = peers.map(|(id, address)| format!("{id}={address}"));
        ReplicaConfig::new(SERVICE, peers, self.directory(&host.to_string()))
            .peers_secret(PEERS_SECRET)
    }

    pub(super) fn directory(&self, name: &str) -> std::path::PathBuf {
        let directory = self.folder.join(name);
        std::fs::create_dir_all(&directory).unwrap();
        directory
    }

    /// Returns the address at which the host of the link reaches this port of the node.
    fn proxy(&self, world: &Rc<World>, link: Link, port: SocketAddr) -> SocketAddr {
        let listen = || {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            listener.set_nonblocking(true).unwrap();
            let listener = TcpListener::from_std(listener).unwrap();
            let (address, own) = (listener.local_addr().unwrap(), Rc::clone(world));
            world.executor.spawn(None, async move {
                loop {
                    let (near, _) = listener.accept().await.unwrap();
                    (own.executor).spawn(None, connect(Rc::clone(&own), link, near, port));
                }
            });
            address
        };
        let mut proxies = self.proxies.borrow_mut();
        *proxies.entry((link.0, port)).or_insert_with(listen)
    }
}

async fn connect(world: Rc<World>, (from, to): Link, mut near: TcpStream, port: SocketAddr) {
    let nodes = [from, to].into_iter().filter(|id| *id != OUTSIDE);
    let pids = Vec::from_iter(nodes.map(|id| world.process(id).pids[0]));
    let Ok(mut far) = TcpStream::connect(port).await else {
        return;
    };
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let ((near_read, near_write), (far_read, far_write)) = (near.split(), far.split());
    let forth = relay(&world, (from, to), &pids, near_read, far_write);
    let back = relay(&world, (to, from), &pids, far_read, near_write);
    join(forth, back).await;
}

/// Like TCP, a cut link delays its bytes and loses none.
async fn relay(
    world: &World,
    link: Link,
    pids: &[Pid],
    mut source: ReadHalf<'_>,
    mut target: WriteHalf<'_>,
) {
    let (executor, mut bytes) = (&world.executor, Vec::with_capacity(1 << 16));
    let is_cut = || world.network.cuts.borrow().contains(&link);
    loop {
        bytes.clear();
        let _ = source.read_buf(&mut bytes).await;
        // The threads of a paused node keep running, so its bytes must wait here.
        while is_cut() || pids.iter().any(|it| executor.is_frozen(*it)) {
            sleep(ms(20)).await;
        }
        // A dropped node hands over, which a killed process cannot do.
        let is_closed = bytes.is_empty() || !pids.iter().all(|it| executor.is_alive(*it));
        if is_closed || target.write_all(&bytes).await.is_err() {
            let _ = target.shutdown().await;
            return;
        }
    }
}
