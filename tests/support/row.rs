//! A register in memory.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use streamraft::{Register, Versioned};

/// All values that were written, with the newest last. The version is the number of the value.
#[derive(Clone)]
pub struct Row(pub Arc<Mutex<Vec<Vec<u8>>>>);

impl Row {
    #[must_use]
    pub fn new(value: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(vec![value])))
    }
}

impl Register for Row {
    type Error = Infallible;

    async fn read(&self) -> Result<Option<Versioned>, Infallible> {
        let values = self.0.lock().unwrap();
        Ok(values.last().map(|value| Versioned {
            version: values.len().to_string(),
            value: value.clone(),
        }))
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, Infallible> {
        let mut values = self.0.lock().unwrap();
        if before != Some(values.len().to_string()) {
            return Ok(None);
        }
        values.push(value);
        Ok(Some(values.len().to_string()))
    }
}
