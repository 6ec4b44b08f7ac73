//! Invalid settings, and a listener that fails.

use crate::mesh::net::*;

#[test]
fn build_reports_which_setting_is_invalid() {
    let taken = std::net::TcpListener::bind(any_port()).unwrap();
    let addr = taken.local_addr().unwrap();
    let error = builder(1).listen(addr).build().unwrap_err();
    assert!(matches!(error, MeshBuildError::Bind { ref address, .. } if *address == addr.into()));
    assert!(error.to_string().contains(&addr.to_string()), "{error}");

    let error = Mesh::builder("x".repeat(2000), 1_u64).build().unwrap_err();
    assert!(matches!(error, MeshBuildError::Hello { .. }), "{error}");

    let (zero, long) = (Duration::ZERO, Duration::MAX);
    for (settings, name) in [
        (builder(1).max_pending(0), "max_pending"),
        (builder(1).handshake_timeout(zero), "handshake_timeout"),
        (builder(1).idle_timeout(long), "idle_timeout"),
        (builder(1).backoff(zero, SHORT), "backoff"),
        (builder(1).backoff(SHORT, long), "backoff"),
        (builder(1).backoff(SHORT * 2, SHORT), "backoff"),
    ] {
        let error = settings.build().unwrap_err();
        assert!(error.to_string().contains(name), "{error}");
    }
}

#[test]
fn an_error_names_two_peers_with_the_same_address() {
    let peers = [(1, "a:7000"), (2, "b:7000"), (3, "c:7000"), (2, "c:7000")];
    let error = builder(1).peers(peers).build().unwrap_err();
    assert_eq!(
        error.to_string(),
        "peers: 2 and 3 have the same address c:7000: give each node the address at which it listens"
    );
    // If an id has several addresses, the last one counts.
    let peers = [(1, "a:7000"), (2, "c:7000"), (3, "c:7000"), (2, "b:7000")];
    assert!(builder(1).peers(peers).build().is_ok());
}

#[test]
#[cfg(unix)]
fn a_listener_that_is_not_a_tcp_socket_is_rejected() {
    use std::os::{fd::OwnedFd, unix::net::UnixListener};
    let folder = support::folder::Folder::new();
    let listener = UnixListener::bind(folder.join("socket")).unwrap();
    let listener = std::net::TcpListener::from(OwnedFd::from(listener));
    let error = builder(1).listener(listener).build().unwrap_err();
    let error = error.to_string();
    assert!(
        error.starts_with("listener is TcpListener")
            && error.ends_with("must be a listening TCP socket"),
        "{error}"
    );
}

/// Set in the child process of the next test, which may open only a few file descriptors.
#[test]
#[cfg(unix)]
fn a_mesh_out_of_descriptors_reports_once_and_recovers() {
    use std::io::Read;
    if !support::program::in_own_process(40) {
        return;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut net = Net::of([builder(1)]);
    let addr = net.0[0].addr();
    runtime.block_on(async {
        net.until("the listener", |_| true).await;
        let mut sockets = Vec::new();
        while let Ok(socket) = std::net::TcpStream::connect(addr) {
            sockets.push(socket);
        }
        let began = tokio::time::Instant::now();
        net.until("the error", |net| !net.0[0].errors.is_empty())
            .await;
        let mut polls = 0;
        let spun = poll_fn(|cx| {
            polls += 1;
            let _ = net.0[0].poll(cx);
            Poll::<()>::Pending
        });
        assert!(timeout(SHORT * 2, spun).await.is_err());
        assert!(polls < 100, "{polls} polls");
        assert!(
            matches!(net.0[0].errors[..], [MeshError::Listen { ref address, .. }] if *address == Some(addr.into()))
        );
        // Only the end of the mesh's pause can wake it.
        let accepted = net.0[0].mesh.stats().accepted;
        let dropped = std::thread::spawn(move || {
            std::thread::sleep(SHORT);
            drop(sockets);
        });
        net.until("more", |net| net.0[0].mesh.stats().accepted > accepted)
            .await;
        dropped.join().unwrap();
        assert!(began.elapsed() < PATIENCE);
        let mut socket = std::net::TcpStream::connect(addr).unwrap();
        socket.write_all(b"GET /").unwrap();
        let garbage = net.0[0].mesh.stats().garbage;
        net.until("garbage", |net| net.0[0].mesh.stats().garbage > garbage)
            .await;
        assert!(socket.read(&mut [0; 8]).is_ok() || socket.peer_addr().is_err() || garbage == 0);
    });
}

#[test]
fn only_a_taken_port_is_blamed_on_another_process() {
    let error = |at: &str| builder(1).listen(at).build().unwrap_err().to_string();
    let mut typos = vec!["http://host:7001", "7001", "127.0.0.1", "127.0.0.1:7001\r"];
    // Other systems take an empty host for their own.
    typos.extend(cfg!(target_os = "linux").then_some(":7001"));
    for typo in typos {
        let error = error(typo);
        assert!(error.starts_with(&format!("cannot listen on {typo}: ")));
        assert!(error.contains(&format!("{typo:?} as HOST:PORT")), "{error}");
        assert!(!error.contains("another process"), "{error}");
    }
    let taken = std::net::TcpListener::bind(any_port()).unwrap();
    let error = error(&taken.local_addr().unwrap().to_string());
    assert!(error.contains("in use by another process"), "{error}");
}
