//! [`check`]: a conformance test for registers.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use super::{Register, RegisterError, Versioned};

/// How often each register adds one to the shared number.
const ROUNDS: u64 = 20;

/// Checks that a register follows the rules. Use it to test a custom register, or to evaluate an unfamiliar store.
///
/// `registers` are several connections to the same location, which must hold no value. The check writes through them
/// concurrently. `delete` must delete the value, as an operator would. The check cannot prove that an acknowledged
/// write survives the loss of a disk or a machine.
///
/// ```
/// use streamraft::register::{check, open};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let path = std::env::temp_dir().join(format!("streamraft-check-{}", std::process::id()));
/// let address = format!("file:{}", path.display());
/// let registers = [open(&address, "orders")?, open(&address, "orders")?];
/// check(&registers, async || std::fs::remove_file(&path).expect("a value")).await?;
/// # std::fs::remove_file(path.with_extension("lock"))?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// Fails if an operation fails, or if the register violates a rule. The error states that rule.
pub async fn check<R: Register>(
    registers: &[R],
    delete: impl AsyncFn(),
) -> Result<(), RegisterError> {
    let [register, ..] = registers else {
        return Err(RegisterError::new(
            "`registers` is empty: pass at least one register",
        ));
    };
    let is_empty = read(register).await?.is_none();
    holds("there must be no value when the check starts", is_empty)?;

    let created = all(registers
        .iter()
        .map(|register| swap(register, None, number(0))))
    .await?;
    let created: Vec<String> = created.into_iter().flatten().collect();
    let [first] = created.as_slice() else {
        let rule = format!(
            "exactly one of several concurrent writers must create the value, but {} did",
            created.len()
        );
        return holds(&rule, false);
    };
    let found = read(register).await?;
    let written = Some(Versioned {
        version: first.clone(),
        value: number(0),
    });
    holds(
        "a read must return the last written value and its version",
        found == written,
    )?;

    refuses(
        register,
        None,
        "a swap without a version must write nothing if a value exists",
    )
    .await?;

    all(registers.iter().map(count)).await?;
    let found = read(register).await?;
    let value = found.as_ref().map(|found| found.value.clone());
    let sum = ROUNDS * u64::try_from(registers.len()).unwrap_or(0);
    holds(
        "concurrent swaps must not lose a write",
        value == Some(number(sum)),
    )?;
    refuses(
        register,
        Some(first),
        "a swap from an outdated version must write nothing",
    )
    .await?;
    let last = found.map(|found| found.version);

    // Another replica writes the first value after a deletion. One that has seen only older ones must notice that.
    for (old, value) in [(Some(first.as_str()), 2), (last.as_deref(), 3)] {
        delete().await;
        let is_empty = read(register).await?.is_none();
        holds("a read must return no value after a deletion", is_empty)?;
        // The version is a real one. A register may refuse a made-up one without asking its server.
        refuses(
            register,
            old,
            "a swap from a version must write nothing if no value exists",
        )
        .await?;
        let new = swap(register, None, vec![value]).await?;
        holds(
            "a swap without a version must create the value after a deletion",
            new.is_some(),
        )?;
        refuses(
            register,
            old,
            "a version must not be reused after a deletion",
        )
        .await?;
    }
    delete().await;
    Ok(())
}

fn holds(rule: &str, holds: bool) -> Result<(), RegisterError> {
    match holds {
        true => Ok(()),
        false => Err(RegisterError::new(format!(
            "the register violates a rule: {rule}"
        ))),
    }
}

/// Checks that a swap from this version reports a conflict and changes nothing.
async fn refuses<R: Register>(
    register: &R,
    before: Option<&str>,
    rule: &str,
) -> Result<(), RegisterError> {
    let found = read(register).await?;
    let swapped = swap(register, before, vec![1]).await?;
    holds(rule, swapped.is_none() && read(register).await? == found)
}

fn number(number: u64) -> Vec<u8> {
    number.to_string().into_bytes()
}

/// Adds one to the shared number, again and again.
async fn count<R: Register>(register: &R) -> Result<(), RegisterError> {
    let mut done = 0;
    while done < ROUNDS {
        let Some(found) = read(register).await? else {
            return Err(RegisterError::new(
                "the register violates a rule: a value must not disappear unless it is deleted",
            ));
        };
        let before = String::from_utf8_lossy(&found.value).parse().unwrap_or(0);
        // Others get their turn, even if the register answers at once.
        tokio::task::yield_now().await;
        if swap(register, Some(&found.version), number(before + 1))
            .await?
            .is_some()
        {
            done += 1;
        }
    }
    Ok(())
}

async fn read<R: Register>(register: &R) -> Result<Option<Versioned>, RegisterError> {
    register.read().await.map_err(failed)
}

async fn swap<R: Register>(
    register: &R,
    before: Option<&str>,
    value: Vec<u8>,
) -> Result<Option<String>, RegisterError> {
    let swapped = register.swap(before.map(str::to_owned), value).await;
    swapped.map_err(failed)
}

fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> RegisterError {
    RegisterError::new(error.into().to_string())
}

/// Runs these operations at the same time, and returns their results.
async fn all<T>(
    operations: impl Iterator<Item = impl Future<Output = Result<T, RegisterError>>>,
) -> Result<Vec<T>, RegisterError> {
    let mut running: Vec<_> = operations.map(Box::pin).collect();
    let mut results = Vec::new();
    poll_fn(|cx| {
        running.retain_mut(|operation| match Pin::new(operation).poll(cx) {
            Poll::Ready(result) => {
                results.push(result);
                false
            }
            Poll::Pending => true,
        });
        match running.is_empty() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
    results.into_iter().collect()
}
