//! A plain lease in a register, taken as client-go does it in Kubernetes, with the default durations.

use std::time::{Duration, Instant};

use streamraft::register::open;
use streamraft::{Register, Versioned};
use tokio::time::sleep;

const LEASE: Duration = Duration::from_secs(15);
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(2);
const JITTER: f64 = 1.2;

/// Prints `leads` when this process gets the lease. Never releases it, which is client-go's default.
pub(crate) async fn run(service: &str, address: &str) {
    let register = open(address, service).expect("a register");
    let me = format!("{:x}", rand::random::<u64>());
    // The last value of the register, and when it last changed.
    let mut seen: Option<(Option<Versioned>, Instant)> = None;
    let mut renewed: Option<Instant> = None;
    loop {
        let found = register.read().await;
        if let Ok(found) = found {
            if seen.as_ref().is_none_or(|(last, _)| *last != found) {
                seen = Some((found, Instant::now()));
            }
            let (last, since) = seen.as_ref().expect("it was just set");
            let holder = last.as_ref().map(|it| String::from_utf8_lossy(&it.value));
            let holder = holder.as_deref().and_then(|text| text.split(' ').next());
            let is_free = holder.is_none_or(str::is_empty) || since.elapsed() > LEASE;
            if is_free || holder == Some(&me) {
                let version = last.as_ref().map(|it| it.version.clone());
                let value = format!("{me} {:x}", rand::random::<u64>());
                if let Ok(Some(_)) = register.swap(version, value.into()).await
                    && renewed.replace(Instant::now()).is_none()
                {
                    println!("leads");
                }
            }
        }
        if renewed.is_some_and(|at| at.elapsed() > RENEW_DEADLINE) {
            return; // client-go ends the process
        }
        let pause = match renewed {
            Some(_) => RETRY,
            None => RETRY.mul_f64(1.0 + JITTER * rand::random::<f64>()),
        };
        sleep(pause).await;
    }
}
