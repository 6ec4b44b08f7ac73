//! A temporary object beside the register, on which `streamraft check` can try writes without touching the service's value.

use object_store::ObjectStoreExt;
use object_store::path::Path;

use super::{Object, Register, RegisterError, Store, Versioned};

pub(in crate::register) struct Scratch(Store);

impl Object {
    pub(in crate::register) fn scratch(&self, suffix: &str) -> Result<Scratch, RegisterError> {
        let mut store = Store::new(&self.store()?.address, &self.name, None)?;
        let path = Path::parse(format!("{}{suffix}", store.path));
        store.path = path.map_err(|error| store.explain(&error.into()))?;
        store.place += suffix;
        Ok(Scratch(store))
    }
}

impl Register for Scratch {
    type Error = RegisterError;

    async fn read(&self) -> Result<Option<Versioned>, RegisterError> {
        self.0.read().await
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        match before {
            // The check reports the latency of this write, which must not include reading it back.
            None => self.0.put(None, value).await,
            before => self.0.swap(before, value).await,
        }
    }
}

impl Scratch {
    pub(in crate::register) async fn delete(&self) -> Result<(), RegisterError> {
        let deleted = self.0.send(self.0.objects.delete(&self.0.path)).await;
        deleted.map_err(|error| self.0.explain(&error))
    }
}
