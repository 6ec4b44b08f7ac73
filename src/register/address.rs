//! [`open`]: a register from one line of text.

use std::path::Path;

use super::file::File;
#[cfg(feature = "kubernetes")]
use super::kubernetes::Kubernetes;
#[cfg(feature = "object-store")]
use super::object::Object;
#[cfg(feature = "postgres")]
use super::postgres::Postgres;
use super::{Register, RegisterError, Versioned};

const EXAMPLES: &str = "write file:/tmp/orders, postgres://user@host/database, s3://bucket/orders, az://container/orders, \
    gs://bucket/orders or kubernetes:orders";

/// Opens the register at this address, which usually comes from the environment. `name` is the name of the service. It names the
/// value wherever the address does not.
///
/// The [module's page](crate::register) lists the kinds of addresses.
///
/// Waits for nothing: the first operation connects. Spaces and quotes around the address are ignored.
///
/// # Errors
/// The address is incomplete, or its kind is unknown or needs another feature. The error never shows a password.
///
/// ```
/// use streamraft::register::open;
///
/// let register = open("file:/tmp/orders", "orders")?;
/// assert!(register.is_trial());
/// # Ok::<(), streamraft::register::RegisterError>(())
/// ```
pub fn open(address: &str, name: &str) -> Result<Opened, RegisterError> {
    let address = tidy(address);
    if address.starts_with(['/', '.']) {
        return open_file(address, name);
    }
    let Some((scheme, rest)) = address.split_once(':') else {
        // Without a scheme, this may be anything, even a password.
        let text = format!("the address of a register begins with its kind: {EXAMPLES}");
        return Err(RegisterError::new(text));
    };
    let scheme = scheme.to_ascii_lowercase();
    match scheme.as_str() {
        "file" => open_file(rest, name),
        "postgres" | "postgresql" => open_postgres(rest, name),
        "s3" | "s3a" | "az" | "azure" | "abfs" | "abfss" | "gs" => open_object(&scheme, rest, name),
        "kubernetes" | "k8s" => open_kubernetes(rest, name),
        _ => Err(RegisterError::new(format!(
            "there is no register of this kind: {EXAMPLES}"
        ))),
    }
}

#[cfg(feature = "postgres")]
fn open_postgres(rest: &str, name: &str) -> Result<Opened, RegisterError> {
    let register = Postgres::new(&format!("postgres:{rest}"), name)?;
    Ok(Opened {
        server: register.server(),
        kind: Kind::Postgres(Box::new(register)),
    })
}

#[cfg(feature = "object-store")]
fn open_object(scheme: &str, rest: &str, name: &str) -> Result<Opened, RegisterError> {
    let register = Object::new(&format!("{scheme}:{rest}"), name)?;
    Ok(Opened {
        server: Some(register.server().to_owned()),
        kind: Kind::Object(register),
    })
}

#[cfg(feature = "kubernetes")]
fn open_kubernetes(rest: &str, name: &str) -> Result<Opened, RegisterError> {
    let register = Kubernetes::new(rest, name)?;
    Ok(Opened {
        server: Some(register.server().to_owned()),
        kind: Kind::Kubernetes(Box::new(register)),
    })
}

#[cfg(not(feature = "postgres"))]
fn open_postgres(_rest: &str, _name: &str) -> Result<Opened, RegisterError> {
    Err(lacks("postgres"))
}

#[cfg(not(feature = "object-store"))]
fn open_object(_scheme: &str, _rest: &str, _name: &str) -> Result<Opened, RegisterError> {
    Err(lacks("object-store"))
}

#[cfg(not(feature = "kubernetes"))]
fn open_kubernetes(_rest: &str, _name: &str) -> Result<Opened, RegisterError> {
    Err(lacks("kubernetes"))
}

#[cfg(not(all(feature = "postgres", feature = "object-store", feature = "kubernetes")))]
fn lacks(feature: &str) -> RegisterError {
    RegisterError::new(format!(
        "this program was built without this kind of register: run `cargo add streamraft --features {feature}` and build it again"
    ))
}

/// Without what shells, editors and `docker --env-file` leave around a value.
fn tidy(address: &str) -> &str {
    address.trim_matches(|c: char| c.is_whitespace() || "\"'\u{feff}".contains(c))
}

fn open_file(path: &str, name: &str) -> Result<Opened, RegisterError> {
    let path = match path.strip_prefix("//") {
        Some(path) if path.starts_with('/') => path,
        Some(path) => {
            let text = format!("file://{path}: write file:/{path}, with one slash");
            return Err(RegisterError::new(text));
        }
        None => path,
    };
    if path.is_empty() {
        let text = "file: names no file: write file:/tmp/orders";
        return Err(RegisterError::new(text));
    }
    if path.starts_with('~') {
        let text = format!("file:{path}: write the whole path, because only a shell knows `~`");
        return Err(RegisterError::new(text));
    }
    let path = Path::new(path);
    let file = if path.is_dir() {
        File::new(path.join(name))?
    } else {
        File::new(path)?
    };
    Ok(Opened {
        kind: Kind::File(file),
        server: None,
    })
}

/// A register of any kind, opened by [`open`].
#[derive(Debug)]
pub struct Opened {
    kind: Kind,
    server: Option<String>,
}

#[derive(Debug)]
enum Kind {
    File(File),
    #[cfg(feature = "postgres")]
    Postgres(Box<Postgres>),
    #[cfg(feature = "object-store")]
    Object(Object),
    #[cfg(feature = "kubernetes")]
    Kubernetes(Box<Kubernetes>),
}

impl Opened {
    /// The address of the register's server, as `HOST:PORT`. `None` for a file and for a Unix socket.
    #[must_use]
    pub fn server(&self) -> Option<&str> {
        self.server.as_deref()
    }

    /// Whether the register is a file, which serves only to try something out on one machine.
    #[must_use]
    pub const fn is_trial(&self) -> bool {
        matches!(self.kind, Kind::File(_))
    }
}

/// A swap that may also write if the value was deleted, where that saves a request.
#[cfg(feature = "codec")]
pub(crate) async fn swap_or_restore<R: Register>(
    register: &R,
    before: Option<String>,
    value: Vec<u8>,
) -> Result<Option<String>, super::probe::BoxError> {
    #[cfg(feature = "object-store")]
    if let Some(opened) = (register as &(dyn std::any::Any + Send + Sync)).downcast_ref::<Opened>()
        && let Kind::Object(object) = &opened.kind
    {
        return Ok(object.put(before, value).await?);
    }
    register.swap(before, value).await.map_err(Into::into)
}

/// A read for a caller that respects the leaders of other programs. A plain read of a Lease fails while one of them holds it.
#[cfg(feature = "tcp")]
pub(crate) async fn read_shared<R: Register>(
    register: &R,
) -> Result<Option<(Versioned, super::Others)>, super::probe::BoxError> {
    #[cfg(feature = "kubernetes")]
    if let Some(opened) = (register as &(dyn std::any::Any + Send + Sync)).downcast_ref::<Opened>()
        && let Kind::Kubernetes(lease) = &opened.kind
    {
        return Ok(lease.read_shared().await?);
    }
    let found = register.read().await.map_err(Into::into)?;
    Ok(found.map(|found| (found, super::Others::default())))
}

impl Register for Opened {
    type Error = RegisterError;

    async fn read(&self) -> Result<Option<Versioned>, RegisterError> {
        match &self.kind {
            Kind::File(file) => file.read().await,
            #[cfg(feature = "postgres")]
            Kind::Postgres(row) => row.read().await,
            #[cfg(feature = "object-store")]
            Kind::Object(object) => object.read().await,
            #[cfg(feature = "kubernetes")]
            Kind::Kubernetes(lease) => lease.read().await,
        }
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        match &self.kind {
            Kind::File(file) => file.swap(before, value).await,
            #[cfg(feature = "postgres")]
            Kind::Postgres(row) => row.swap(before, value).await,
            #[cfg(feature = "object-store")]
            Kind::Object(object) => object.swap(before, value).await,
            #[cfg(feature = "kubernetes")]
            Kind::Kubernetes(lease) => lease.swap(before, value).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_people_type_it() {
        for address in [
            "file:/tmp/no/orders",
            " file:/tmp/no/orders\n",
            "\"FILE:///tmp/no/orders\"",
            "/tmp/no/orders",
        ] {
            let opened = open(address, "orders").unwrap();
            assert!(opened.is_trial() && opened.server().is_none());
            let shown = format!("{opened:?}");
            assert!(shown.contains("\"/tmp/no/orders\""), "{address}: {shown}");
        }
        let folder = std::env::temp_dir();
        let opened = open(&format!("file:{}", folder.display()), "orders").unwrap();
        let shown = format!("{opened:?}");
        assert!(
            shown.contains(&format!("{:?}", folder.join("orders"))),
            "{shown}"
        );
    }

    #[test]
    fn a_wrong_address_is_refused_with_the_cure_and_without_its_password() {
        for (address, cure) in [
            ("", "write file:/tmp/orders"),
            ("secret", "write file:/tmp/orders"),
            ("redis://user:secret@host", "write file:/tmp/orders"),
            ("file:", "write file:/tmp/orders"),
            ("file://tmp/orders", "write file:/tmp/orders"),
            ("file:~/orders", "write the whole path"),
            #[cfg(not(feature = "postgres"))]
            ("postgres://user:secret@host/orders", "--features postgres"),
        ] {
            let error = open(address, "orders").unwrap_err().to_string();
            assert!(error.contains(cure), "{address}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
