//! Checks the platform files beside the examples with the platform's own tools, or against the program and the manual.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use support::folder::Folder;
use support::harness::Harness;

#[test]
fn systemd_accepts_the_unit_of_the_service() {
    verify("service/orders.service", "orders");
}

#[test]
fn the_unit_of_the_command_leaves_the_signals_to_it() {
    let unit = verify("command/streamraft@.service", "streamraft");
    assert!(unit.lines().any(|line| line == "KillMode=mixed"));
}

fn verify(file: &str, program: &str) -> String {
    let unit = fs::read_to_string(support::root().join("examples").join(file));
    let folder = Folder::new();
    let path = folder.join("orders.service");
    // systemd also checks that the program exists.
    let unit = unit.expect("a file").replace("%i", "job");
    let unit = unit.replace(&format!("/usr/local/bin/{program}"), "/bin/true");
    fs::write(&path, &unit).expect("a disk");
    let checked = Command::new("systemd-analyze")
        .arg("verify")
        .arg(&path)
        .output();
    let Ok(checked) = checked else {
        support::skip("systemd-analyze", "`apt-get install systemd` installs it");
        return unit;
    };
    let said = String::from_utf8_lossy(&checked.stderr);
    let about_it = said.lines().filter(|line| line.contains("orders.service"));
    assert_eq!(about_it.collect::<Vec<_>>(), Vec::<&str>::new());
    unit
}

#[test]
fn a_shipped_peer_list_has_a_real_secret_and_no_permission() {
    for file in [
        BANK,
        "examples/service/statefulset.yaml",
        "examples/service/orders.service",
    ] {
        let text = read(file);
        let lines = text.lines().filter(|it| !it.trim_start().starts_with('#'));
        let settings: String = lines.collect();
        assert!(settings.contains("_PEERS_SECRET"), "{file}");
        assert!(text.contains("openssl rand -hex 32"), "{file}");
        assert!(
            !settings.contains("none") && !settings.contains("NEW_CLUSTER"),
            "{file}"
        );
    }
}

const BANK: &str = "examples/bank/statefulset.yaml";

fn read(file: &str) -> String {
    fs::read_to_string(support::root().join(file)).expect("a file")
}

/// Returns the word that follows each occurrence of `prefix`.
fn words_after<'a>(text: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let rests = text.split(prefix).skip(1);
    rests.filter_map(|rest| rest.split([' ', '\n']).next())
}

/// Returns the number that follows the last occurrence of `prefix`, and must have this unit.
#[track_caller]
fn number(text: &str, prefix: &str, unit: &str) -> u64 {
    let word = words_after(text, prefix).last().expect(prefix);
    let digits = word.strip_suffix(unit).expect(unit);
    digits.parse().expect("a number")
}

#[test]
fn the_manifest_of_the_bank_fits_a_state_of_10_mb_and_a_whole_drain() {
    const MB: u64 = 1_000_000;
    // The limits that `DiskLog` and "Large states" in the guide give for such a state.
    let (volume, peak_memory) = (5 * 10 * MB + 400 * MB, 263 * MB);
    let manifest = read(BANK);
    assert!(number(&manifest, "storage: ", "Gi") << 30 >= volume);
    assert!(number(&manifest, "memory: ", "Mi") << 20 >= peak_memory);

    let drain_timeout = streamraft::register_election::Settings::default()
        .drain_timeout
        .as_secs();
    let stop = number(&manifest, "sleep: { seconds: ", "") + drain_timeout;
    assert!(number(&manifest, "terminationGracePeriodSeconds: ", "") > stop);

    // A simulation shows that the other manifest's pause outlasts cached addresses.
    let pause = |manifest| number(manifest, "initialDelaySeconds: ", "");
    let simulated = read("examples/service/statefulset.yaml");
    assert!(pause(&manifest) >= pause(&simulated));
}

/// Podman puts `localhost/` before a name without a registry, and Kubernetes another registry.
#[test]
fn each_manifest_names_the_image_that_its_containerfile_builds_without_the_build_directory() {
    for (example, manifest) in [
        ("bank", "statefulset"),
        ("service", "statefulset"),
        ("service", "deployment"),
    ] {
        let [manifest, recipe, ignored] = [
            &*format!("{manifest}.yaml"),
            "Containerfile",
            "Containerfile.dockerignore",
        ]
        .map(|file| read(&format!("examples/{example}/{file}")));
        let image = words_after(&manifest, "image: ").next().unwrap();
        assert!(image.starts_with("localhost/"), "{image}");
        assert_eq!(words_after(&recipe, " -t ").next(), Some(image));
        assert!(ignored.lines().any(|line| line == "**/target"));
    }
}

#[test]
fn the_manifest_of_the_bank_lists_each_of_its_pods() {
    let manifest = read(BANK);
    let service = words_after(&manifest, "serviceName: ").next().unwrap();
    let port = number(&manifest, "name: peers, containerPort: ", "");
    let pods = 0..number(&manifest, "replicas: ", "");
    let peers: Vec<_> = pods.map(|n| format!("bank-{n}.{service}:{port}")).collect();
    let listed = words_after(&manifest, "BANK_PEERS: ").next();
    assert_eq!(listed, Some(&*peers.join(",")));
}

#[test]
fn one_pod_of_the_bank_passes_the_probes_of_its_manifest_without_a_warning() {
    let (manifest, folder) = (read(BANK), Folder::new());
    for mount in words_after(&manifest, "mountPath: /") {
        fs::create_dir(folder.join(mount.trim_end_matches(','))).expect("a disk");
    }
    let key = words_after(&manifest, "--from-literal=").next().unwrap();
    let (key, _) = key.split_once('=').unwrap();
    fs::write(folder.join("secrets").join(key), "5f".repeat(32)).expect("a disk");

    let mut command = Command::new(support::program::of_example("bank"));
    for line in manifest.lines() {
        let entry = line.trim().strip_prefix("- { name: ");
        if let Some((name, value)) = entry.and_then(|it| it.split_once(", value: ")) {
            let value = value.split(' ').next().unwrap().trim_matches('"');
            match value.strip_prefix('/') {
                Some(path) => command.env(name, folder.join(path)),
                None => command.env(name, value),
            };
        }
    }
    let permission = words_after(&manifest, "bank-founding --from-literal=").next();
    let (permission, _) = permission.unwrap().split_once('=').unwrap();
    command.envs([
        (permission, "always"),
        ("BANK_PEERS", "bank-0.bank:7000"),
        ("BANK_ID", "bank-0"),
        ("BANK_LISTEN", "127.0.0.1:0"),
        ("HTTP", "127.0.0.1:0"),
    ]);
    let mut harness = Harness::default();
    let mut pod = harness.start(&mut command);
    let address = harness.find("the address", |line| {
        Some(line.text.strip_prefix("serving on http://")?.to_owned())
    });
    let probes: Vec<_> = words_after(&manifest, "httpGet: { path: ").collect();
    assert_eq!(probes.len(), 3);
    for path in probes {
        support::until(|| {
            let (mut server, mut response) = (TcpStream::connect(&address).unwrap(), String::new());
            let request = format!("GET {} HTTP/1.0\r\n\r\n", path.trim_end_matches(','));
            server.write_all(request.as_bytes()).unwrap();
            server.read_to_string(&mut response).unwrap();
            response.starts_with("HTTP/1.0 200")
        });
    }
    pod.signal("TERM");
    let (status, output) = pod.finish();
    assert!(status.success(), "{output}");
    assert!(!output.contains("WARN"), "{output}");
}
