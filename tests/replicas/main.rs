//! Whole replicas in this process, and the programs and data of earlier releases. `tests/programs` runs replicas as processes.

mod expiring_state;
mod healthy_state;
mod incidents;
mod mistakes;
mod nobody_fit;
mod peer_settings;
mod registers;
#[path = "../released/0c803b8.rs"]
mod released_0c803b8;
#[path = "../released/0d6ee5b.rs"]
mod released_0d6ee5b;
#[path = "../released/2e8c6a3.rs"]
mod released_2e8c6a3;
#[path = "../released/3335a9c.rs"]
mod released_3335a9c;
#[path = "../released/4495dd1.rs"]
mod released_4495dd1;
#[path = "../released/565b25b.rs"]
mod released_565b25b;
#[path = "../released/591148c.rs"]
mod released_591148c;
#[path = "../released/6d02ae6.rs"]
mod released_6d02ae6;
#[path = "../released/93650de.rs"]
mod released_93650de;
#[path = "../released/aa73668.rs"]
mod released_aa73668;
#[path = "../released/c45527e.rs"]
mod released_c45527e;
#[path = "../released/d15a140.rs"]
mod released_d15a140;
#[path = "../released/d1a7f9e.rs"]
mod released_d1a7f9e;
#[path = "../released/f783442.rs"]
mod released_f783442;
#[path = "../released/facc339.rs"]
mod released_facc339;
mod run_chances;
mod service;
mod stored;
mod strangers;
mod streams;
mod typed_settings;
mod with_register;
