//! A mesh that listens on `[::]`, as the guide advises, serves every address family that its host has.

use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

use crate::mesh::namespace::is_isolated;
use crate::mesh::net::*;

const IPV4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const IPV6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

/// Checks that this host has exactly these loopback addresses, and that a peer connects to `[::]` at each of them.
#[tokio::main(flavor = "current_thread")]
async fn assert_served(addresses: &[IpAddr]) {
    for ip in [IPV4, IPV6] {
        let exists = std::net::TcpListener::bind((ip, 0)).is_ok();
        assert_eq!(exists, addresses.contains(&ip), "{ip}");
    }
    for &ip in addresses {
        let listening = Site::new(
            builder(1)
                .listen("[::]:0")
                .secret("none")
                .accept_strangers(1)
                .build()
                .unwrap(),
        );
        let dialing = builder(2).peer(1, SocketAddr::new(ip, listening.addr().port()));
        let mut net = Net(vec![listening, Site::new(dialing.build().unwrap())]);
        net.until("a connection", Net::all_connected).await;
        net.pass(1, 0, 1).await;
    }
}

fn has_ipv6() -> bool {
    let has_ipv6 = Path::new("/proc/sys/net/ipv6").exists();
    if !has_ipv6 {
        support::skip("ipv6", "the kernel needs IPv6");
    }
    // A container can allow namespaces, but mount `/proc/sys` read-only.
    has_ipv6 && support::can_unshare("-rn sh -c 'echo 0 > /proc/sys/net/ipv6/bindv6only'")
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn both_families_are_served_whatever_the_default_of_the_host() {
    for only in [0, 1] {
        if has_ipv6() && is_isolated(&format!("echo {only} > /proc/sys/net/ipv6/bindv6only")) {
            return assert_served(&[IPV4, IPV6]);
        }
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn ipv4_is_served_if_the_interfaces_have_no_ipv6() {
    if has_ipv6() && is_isolated("echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6") {
        assert_served(&[IPV4]);
    }
}

/// A namespace cannot remove IPv6 from the kernel, so a preloaded `socket` fails as it does there.
#[test]
#[cfg(target_env = "gnu")]
#[ignore = "second level: `tests/long` runs it"]
fn ipv4_is_served_if_the_kernel_has_no_ipv6() {
    const SETUP: &str = "cc -shared -fPIC -o no_ipv6.so -x c - <<END
        #include <errno.h>
        #include <sys/socket.h>
        #include <sys/syscall.h>
        #include <unistd.h>
        int socket(int family, int type, int protocol) {
            if (family != AF_INET6) return syscall(SYS_socket, family, type, protocol);
            errno = EAFNOSUPPORT;
            return -1;
        }\nEND
        export LD_PRELOAD=./no_ipv6.so";
    if is_isolated(SETUP) {
        assert_served(&[IPV4]);
    }
}
