//! A register built on the client from kube 5. Copy this file, and enable streamraft's `tls` feature instead of
//! `kubernetes`, which saves 13 dependencies.
//!
//! Give it a Lease that nothing else uses, not even `ORDERS_REGISTER=kubernetes:`. This register sets no holder, so
//! other users of the Lease would become the leader immediately. To switch, stop all replicas and choose a different
//! Lease.
//!
//! Unlike the built-in register, it removes other programs' labels and annotations with each write, and rejects a Lease
//! that lacks its own annotation. It ignores `Retry-After`, and passes on the API server's errors without suggesting a
//! fix.

use std::error::Error;

use k8s_openapi::api::coordination::v1::Lease;
use kube::api::PostParams;
use kube::{Api, Config, ResourceExt};
use streamraft::register::{Register, Versioned};

type Failure = Box<dyn Error + Send + Sync>;

const ANNOTATION: &str = "example.org/register";

/// A register in an annotation of a Lease.
pub struct LeaseRegister {
    leases: Api<Lease>,
    name: String,
}

impl LeaseRegister {
    /// A register in the Lease with this name, in the default namespace of `config`.
    pub fn new(mut config: Config, name: &str) -> kube::Result<Self> {
        // A write can succeed and still be answered with 504. Its retry would report a conflict, which means that nothing was written.
        config.default_retry = false;
        Ok(Self {
            leases: Api::default_namespaced(config.try_into()?),
            name: name.to_owned(),
        })
    }
}

fn version(lease: &Lease) -> Result<String, Failure> {
    let both = lease.uid().zip(lease.resource_version());
    let (uid, version) = both.ok_or("the API server sent a Lease without a version")?;
    Ok(format!("{uid}/{version}"))
}

impl Register for LeaseRegister {
    type Error = Failure;

    async fn read(&self) -> Result<Option<Versioned>, Failure> {
        let name = &self.name;
        let Some(lease) = self.leases.get_opt(name).await? else {
            return Ok(None);
        };
        let holder = lease
            .spec
            .as_ref()
            .and_then(|it| it.holder_identity.as_ref());
        let (Some(value), None) = (lease.annotations().get(ANNOTATION), holder) else {
            return Err(
                format!("another program uses the Lease {name}: choose another name").into(),
            );
        };
        Ok(Some(Versioned {
            version: version(&lease)?,
            value: value.clone().into_bytes(),
        }))
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, Failure> {
        let (mut lease, options) = (Lease::default(), PostParams::default());
        lease.metadata.name = Some(self.name.clone());
        lease.metadata.annotations = Some([(ANNOTATION.into(), String::from_utf8(value)?)].into());
        let written = if let Some(before) = before {
            let Some((uid, version)) = before.split_once('/') else {
                return Ok(None);
            };
            // Without the `uid`, the API server would create a deleted Lease again.
            lease.metadata.uid = Some(uid.to_owned());
            lease.metadata.resource_version = Some(version.to_owned());
            self.leases.replace(&self.name, &options, &lease).await
        } else {
            self.leases.create(&options, &lease).await
        };
        match written {
            Ok(lease) => version(&lease).map(Some),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

#[tokio::test]
#[ignore = "writes to the cluster of your kubeconfig"]
async fn the_lease_keeps_the_rules_of_a_register() -> Result<(), Failure> {
    let (config, name) = (Config::infer().await?, "register-check");
    let open = || LeaseRegister::new(config.clone(), name);
    let registers = [open()?, open()?, open()?];
    let delete = async || {
        let deleted = registers[0].leases.delete(name, &Default::default()).await;
        deleted.expect("the Lease exists");
    };
    Ok(streamraft::register::check(&registers, delete).await?)
}
