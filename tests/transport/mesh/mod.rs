//! The mesh with other meshes, with nodes and with strangers, over real loopback sockets and simulated ones.
//!
//! Every wait has a generous limit. No test waits by sleeping.

mod absence;
#[cfg(target_os = "linux")]
mod any_address;
mod certs;
mod closing;
mod connecting;
mod dropped;
mod ended;
mod errors;
mod exited;
mod frames;
mod groups;
mod metrics;
#[cfg(target_os = "linux")]
mod mistakes;
#[cfg(target_os = "linux")]
mod namespace;
mod net;
mod payloads;
mod peers;
mod proxy_header;
mod second;
mod secret;
mod secret_settings;
mod simulated;
mod slow_peers;
mod sockets;
mod strangers;
mod tls;
mod tls_chains;
mod tls_files;
mod tls_limits;
mod tls_renewal;
mod turns;
#[cfg(unix)]
mod unix;
mod warnings;

use crate::mesh::net::*;

#[test]
fn a_mesh_is_a_transport() {
    fn transport<T, I, E>(_: &T)
    where
        T: Stream<Item = Result<(I, Message<I>), E>> + Sink<(I, Message<I>)>,
        T: Send + Unpin + Debug + 'static,
        E: std::error::Error + Send + Sync + 'static,
    {
    }
    // Must work outside a runtime.
    transport(&builder(1).build().unwrap());
}
