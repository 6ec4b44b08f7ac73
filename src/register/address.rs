//! [`open`]: a register from one line of text.

#[cfg(feature = "cli")]
pub(super) mod dry_run;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use super::file::File;
#[cfg(feature = "kubernetes")]
use super::kubernetes::Kubernetes;
#[cfg(feature = "object-store")]
use super::object::Object;
#[cfg(feature = "postgres")]
use super::postgres::Postgres;
use super::source::Source;
use super::{Register, RegisterError, Versioned};

const EXAMPLES: &str = "write file:/tmp/orders, postgres://user@host/database, s3://bucket/orders, az://container/orders, \
     gs://bucket/orders or kubernetes:orders";

/// Opens the register at `address`, which usually comes from the environment. `name` is the name of the service, which
/// identifies the value unless the address does.
///
/// The [module documentation](crate::register) lists the supported addresses.
///
/// This function does not connect; the first operation does. Spaces and quotes around the address are ignored.
///
/// # Errors
/// Fails if the address is incomplete, or if its scheme is unknown or requires a feature that is not enabled. The error
/// never shows a password.
///
/// ```
/// use streamraft::register::open;
///
/// let register = open("file:/tmp/orders", "orders")?;
/// assert!(register.is_trial());
/// # Ok::<(), streamraft::register::RegisterError>(())
/// ```
pub fn open(address: &str, name: &str) -> Result<Opened, RegisterError> {
    Opened::new(Arc::new(Source::fixed(address)), name)
}

fn open_kind(source: &Arc<Source>, name: &str) -> Result<Kind, RegisterError> {
    let address = &*source.first;
    if address.starts_with(['/', '.']) {
        return open_file(address, name);
    }
    let (scheme, rest) = split_scheme(address);
    match &*scheme {
        "file" => open_file(rest, name),
        #[cfg(feature = "postgres")]
        "postgres" => Ok(Kind::Postgres(Box::new(Postgres::new(
            Arc::clone(source),
            name,
        )?))),
        #[cfg(not(feature = "postgres"))]
        "postgres" => Err(lacks("postgres")),
        #[cfg(feature = "object-store")]
        "s3" | "az" | "gs" => Ok(Kind::Object(Object::new(Arc::clone(source), name)?)),
        #[cfg(not(feature = "object-store"))]
        "s3" | "az" | "gs" => Err(lacks("object-store")),
        #[cfg(feature = "kubernetes")]
        "kubernetes" => Ok(Kind::Kubernetes(Box::new(Kubernetes::new(rest, name)?))),
        #[cfg(not(feature = "kubernetes"))]
        "kubernetes" => Err(lacks("kubernetes")),
        "mysql" | "mariadb" => Err(RegisterError::new(format!(
            "MySQL and MariaDB need a custom register: copy the example `mysql`, or {EXAMPLES}"
        ))),
        // The text may be anything, even a password, so the errors do not quote it.
        "" => Err(RegisterError::new(format!(
            "the address of the register has no scheme: {EXAMPLES}"
        ))),
        _ => Err(RegisterError::new(format!(
            "the address of the register has an unknown scheme: {EXAMPLES}"
        ))),
    }
}

/// The kind of an address by its usual scheme, and the text after the scheme. The kind is empty if there is no scheme.
fn split_scheme(address: &str) -> (String, &str) {
    // libpq's other form: `host=db dbname=orders`.
    let keywords =
        "host hostaddr port dbname user password sslmode application_name connect_timeout";
    let first = address.split_once('=').map(|(name, _)| name.trim());
    if keywords.split(' ').any(|keyword| Some(keyword) == first) {
        return ("postgres".to_owned(), address);
    }
    let address = address.strip_prefix("jdbc:").unwrap_or(address);
    let (scheme, rest) = address.split_once(':').unwrap_or(("", address));
    let scheme = scheme.to_ascii_lowercase();
    // SQLAlchemy adds its driver: `postgresql+asyncpg`.
    let kind = match scheme.split('+').next().unwrap_or_default() {
        "postgres" | "postgresql" => "postgres",
        _ => match &*scheme {
            "s3a" => "s3",
            "azure" | "abfs" | "abfss" => "az",
            "k8s" => "kubernetes",
            other => other,
        },
    };
    (kind.to_owned(), rest)
}

/// The part of an address that selects the value: a path, or the host and path of a URL. It leaves out credentials and options, which
/// may have any character. It is empty for libpq's keywords, where a slip names a database that does not exist.
#[cfg(all(feature = "tcp", feature = "register-election"))]
pub(crate) fn place(address: &str) -> &str {
    let address = super::source::tidy(address);
    let (scheme, rest) = split_scheme(address);
    if address.starts_with(['/', '.']) || scheme == "file" {
        return address;
    }
    let Some(rest) = rest.strip_prefix("//") else {
        return if scheme == "kubernetes" { rest } else { "" };
    };
    // Postgres takes a password with `/` and `?`. Elsewhere, a later `@` belongs to the path or to a comment.
    let user = rest.split_once('@').filter(|(user, _)| match &*scheme {
        "postgres" => !super::mask::ends_in_option(user),
        _ => !user.contains(['/', '?']),
    });
    let rest = user.map_or(rest, |(_, after)| after);
    let rest = rest.split_once('?').map_or(rest, |(before, _)| before);
    // The password may have had an `@` of its own.
    let host = rest.split_once('/').map_or(rest, |(host, _)| host);
    &rest[host.rfind('@').map_or(0, |at| at + 1)..]
}

#[cfg(not(all(feature = "postgres", feature = "object-store", feature = "kubernetes")))]
fn lacks(feature: &str) -> RegisterError {
    RegisterError::new(format!(
        "this program was built without support for this kind of register: run `cargo add streamraft --features \
         {feature}` and rebuild it"
    ))
}

fn open_file(path: &str, name: &str) -> Result<Kind, RegisterError> {
    let path = match path.strip_prefix("//") {
        Some(path) if path.starts_with('/') => path,
        Some(path) => {
            let text = format!("file://{path}: write file:/{path}, with one slash");
            return Err(RegisterError::new(text));
        }
        None => path,
    };
    if path.is_empty() {
        let text = "file: has no path: write file:/tmp/orders";
        return Err(RegisterError::new(text));
    }
    if path.starts_with('~') {
        let text = format!("file:{path}: write the full path, because only a shell expands `~`");
        return Err(RegisterError::new(text));
    }
    let path = Path::new(path);
    let file = if path.is_dir() {
        File::new(path.join(name))?
    } else {
        File::new(path)?
    };
    Ok(Kind::File(file))
}

/// A built-in register of any kind, returned by [`open`].
pub struct Opened {
    kind: Kind,
    source: Arc<Source>,
    /// As `HOST:PORT`.
    servers: Vec<String>,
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
    fn new(source: Arc<Source>, name: &str) -> Result<Self, RegisterError> {
        let kind = open_kind(&source, name).map_err(|error| source.mask_error(&error))?;
        let servers = match &kind {
            Kind::File(_) => Vec::new(),
            #[cfg(feature = "postgres")]
            Kind::Postgres(row) => row.servers(),
            #[cfg(feature = "object-store")]
            Kind::Object(object) => vec![object.server()],
            #[cfg(feature = "kubernetes")]
            Kind::Kubernetes(lease) => vec![lease.server().to_owned()],
        };
        Ok(Self {
            kind,
            source,
            servers,
        })
    }

    /// Like [`open`], but reads the address from a file, such as a mounted secret. The file is reread for each new
    /// connection to Postgres and for each request to any other store, so
    /// [credentials can be rotated](crate::register#rotate-credentials) without a restart.
    ///
    /// # Errors
    /// Fails if the file cannot be read or [`open`] would reject its content. Later, operations fail for as long as the
    /// file differs from its initial content in anything but the credentials.
    pub fn from_file(path: impl AsRef<Path>, name: &str) -> Result<Self, RegisterError> {
        Self::new(Arc::new(Source::file(path.as_ref())?), name)
    }

    /// Sets a callback that supplies the password for each new connection to Postgres. Use it for short-lived passwords
    /// such as IAM tokens. If the callback fails, so does the operation, and a replica retries it.
    ///
    /// ```
    /// use streamraft::register::open;
    ///
    /// # async fn iam_token() -> std::io::Result<String> { Ok(String::new()) }
    /// let register = open("postgres://orders@db/orders?sslmode=require", "orders")?;
    /// let register = register.with_password(|| iam_token())?;
    /// // Pass it to `Replica::with_register`.
    /// # Ok::<(), streamraft::register::RegisterError>(())
    /// ```
    ///
    /// # Errors
    /// Fails if this is not a Postgres register.
    #[cfg(feature = "postgres")]
    pub fn with_password<F, E>(
        mut self,
        password: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Self, RegisterError>
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let Kind::Postgres(row) = &mut self.kind else {
            let text =
                "only a Postgres register has a password: remove the call to `with_password`";
            return Err(RegisterError::new(text));
        };
        row.password = Some(Arc::new(move || {
            let password = password();
            Box::pin(async move { password.await.map_err(Into::into) })
        }));
        Ok(self)
    }

    /// Returns the address of the register's server as `HOST:PORT`, or the first one if there are several. Returns
    /// `None` for a file or a Unix socket.
    #[must_use]
    pub fn server(&self) -> Option<&str> {
        self.servers.first().map(String::as_str)
    }

    /// Closes the connection to Postgres unless an operation is using it. The next operation opens a new one. A replica calls this
    /// when it is neither the leader nor a standby. The HTTP client of the other stores closes idle connections by itself.
    pub fn close_idle_connections(&self) {
        #[cfg(feature = "postgres")]
        if let Kind::Postgres(row) = &self.kind {
            row.close_idle_connection();
        }
    }

    /// Runs an operation. Its error may quote a malformed address, so it is masked.
    async fn run<T>(
        &self,
        operation: impl Future<Output = Result<T, RegisterError>>,
    ) -> Result<T, RegisterError> {
        // The other kinds have credentials, and check their file when they renew them.
        let is_fixed = match self.kind {
            Kind::File(_) => true,
            #[cfg(feature = "kubernetes")]
            Kind::Kubernetes(_) => true,
            #[cfg(any(feature = "postgres", feature = "object-store"))]
            _ => false,
        };
        if is_fixed && (self.source.reread()).is_some_and(|it| it != self.source.first) {
            return Err(self.source.moved());
        }
        let done = operation.await;
        done.map_err(|error| self.source.mask_error(&error))
    }

    /// Returns `true` if the register is a file, which is suitable only for trying the crate on one machine.
    #[must_use]
    pub const fn is_trial(&self) -> bool {
        matches!(self.kind, Kind::File(_))
    }
}

/// What a replica needs to know.
#[cfg(all(feature = "tcp", feature = "register-election"))]
impl Opened {
    /// All servers, as `HOST:PORT`. A malformed address can put a part of its password there, so do not log them.
    pub(crate) fn servers(&self) -> &[String] {
        &self.servers
    }

    /// The servers as a text for the log.
    pub(crate) fn describe_servers(&self) -> Option<String> {
        self.server()?;
        Some(self.source.mask(&self.servers.join(" or ")))
    }

    /// Whether this is a file in a directory that does not exist. It has no value, although a read fails.
    pub(crate) fn lacks_directory(&self) -> bool {
        let is_missing = |it: &Path| !it.is_dir();
        matches!(&self.kind, Kind::File(file) if file.path.parent().is_some_and(is_missing))
    }

    /// Whether a connection stays open until [`close_idle_connections`](Self::close_idle_connections).
    pub(crate) fn keeps_connection(&self) -> bool {
        match self.kind {
            #[cfg(feature = "postgres")]
            Kind::Postgres(_) => true,
            _ => false,
        }
    }

    /// `None` unless the store is known to limit the rate of writes. Any write can reveal such a limit.
    pub(crate) fn write_limit(&self) -> Option<super::WriteLimit> {
        match &self.kind {
            #[cfg(feature = "object-store")]
            Kind::Object(object) => object.write_limit(),
            _ => None,
        }
    }

    /// Keeps optional requests within the timeout of an election with this promise.
    #[cfg(feature = "object-store")]
    pub(crate) fn set_promise(&self, promise: std::time::Duration) {
        if let Kind::Object(object) = &self.kind {
            object.set_promise(promise);
        }
    }

    /// The register that this address gives under another name. `None`: the place does not depend on the name, or cannot have this one.
    pub(crate) fn renamed(&self, name: &str) -> Option<Self> {
        let mut other = Self::new(Arc::clone(&self.source), name).ok()?;
        let is_elsewhere = match (&self.kind, &mut other.kind) {
            (Kind::File(own), Kind::File(other)) => own.path != other.path,
            #[cfg(feature = "postgres")]
            (Kind::Postgres(own), Kind::Postgres(other)) => {
                other.password.clone_from(&own.password);
                own.name != other.name
            }
            #[cfg(feature = "object-store")]
            (Kind::Object(own), Kind::Object(other)) => own.place() != other.place(),
            #[cfg(feature = "kubernetes")]
            (Kind::Kubernetes(own), Kind::Kubernetes(other)) => own.name != other.name,
            #[cfg(any(feature = "postgres", feature = "object-store", feature = "kubernetes"))]
            _ => false,
        };
        is_elsewhere.then_some(other)
    }
}

impl fmt::Debug for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.source.mask(&format!("{:?}", self.kind));
        write!(f, "Opened({kind})")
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
        return Ok(opened.run(object.put(before, value)).await?);
    }
    register.swap(before, value).await.map_err(Into::into)
}

/// A read for a caller that respects the leaders of other programs. A plain read of a Lease fails while one of them holds it.
#[cfg(all(feature = "tcp", feature = "register-election"))]
pub(crate) async fn read_shared<R: Register>(
    register: &R,
) -> Result<Option<(Versioned, super::Others)>, super::probe::BoxError> {
    #[cfg(feature = "kubernetes")]
    if let Some(opened) = (register as &(dyn std::any::Any + Send + Sync)).downcast_ref::<Opened>()
        && let Kind::Kubernetes(lease) = &opened.kind
    {
        return Ok(opened.run(lease.read_shared()).await?);
    }
    let found = register.read().await.map_err(Into::into)?;
    Ok(found.map(|found| (found, super::Others::default())))
}

impl Register for Opened {
    type Error = RegisterError;

    async fn read(&self) -> Result<Option<Versioned>, RegisterError> {
        match &self.kind {
            Kind::File(file) => self.run(file.read()).await,
            #[cfg(feature = "postgres")]
            Kind::Postgres(row) => self.run(row.read()).await,
            #[cfg(feature = "object-store")]
            Kind::Object(object) => self.run(object.read()).await,
            #[cfg(feature = "kubernetes")]
            Kind::Kubernetes(lease) => self.run(lease.read()).await,
        }
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        match &self.kind {
            Kind::File(file) => self.run(file.swap(before, value)).await,
            #[cfg(feature = "postgres")]
            Kind::Postgres(row) => self.run(row.swap(before, value)).await,
            #[cfg(feature = "object-store")]
            Kind::Object(object) => self.run(object.swap(before, value)).await,
            #[cfg(feature = "kubernetes")]
            Kind::Kubernetes(lease) => self.run(lease.swap(before, value)).await,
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
            let path = std::path::absolute("/tmp/no/orders").unwrap();
            assert!(shown.contains(&format!("{path:?}")), "{address}: {shown}");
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
    fn a_wrong_address_is_refused_with_the_remedy_and_without_its_password() {
        for (address, remedy) in [
            ("", "write file:/tmp/orders"),
            ("secret", "write file:/tmp/orders"),
            ("redis://user:secret@host", "write file:/tmp/orders"),
            ("file:", "write file:/tmp/orders"),
            ("file://tmp/orders", "write file:/tmp/orders"),
            ("file:~/orders", "write the full path"),
            #[cfg(not(feature = "postgres"))]
            ("postgres://user:secret@host/orders", "--features postgres"),
        ] {
            let error = open(address, "orders").unwrap_err().to_string();
            assert!(error.contains(remedy), "{address}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
