//! A temporary object beside the register, on which `streamraft check` can try writes without touching the service's value.

use object_store::ObjectStoreExt;
use object_store::path::Path;

use super::{Object, RegisterError, Store};

impl Object {
    pub(in crate::register) fn scratch(&self, suffix: &str) -> Result<Store, RegisterError> {
        let mut store = Store::new(&self.store()?.address, &self.name, None)?;
        let path = Path::parse(format!("{}{suffix}", store.path));
        store.path = path.map_err(|error| store.explain(&error.into()))?;
        store.place += suffix;
        Ok(store)
    }
}

impl Store {
    pub(in crate::register) async fn delete(&self) -> Result<(), RegisterError> {
        let deleted = self.send(self.objects.delete(&self.path)).await;
        deleted.map_err(|error| self.explain(&error))
    }
}
