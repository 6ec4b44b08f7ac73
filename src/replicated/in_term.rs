//! [`InTerm`]: the values that name a term for `during`.

use std::ops::Deref;
use std::sync::Arc;

use crate::leadership::Term;
use crate::leadership::work::binding::Fence;
use crate::serving::route::RouteGuard;

/// A value that belongs to one term of leadership: a [`Term`], a [`RouteGuard`], a [`StateGuard`](crate::StateGuard), or a pointer to
/// one of them. Pass it to [`ReplicatedHandle::during`](super::ReplicatedHandle::during).
///
/// This trait is sealed.
pub trait InTerm {
    #[doc(hidden)]
    fn fence(&self) -> Sealed;
}

/// Other crates can neither name nor create it.
#[derive(Debug)]
#[expect(unnameable_types, reason = "seals the trait")]
pub struct Sealed(pub(super) Fence);

impl<I> InTerm for Term<I> {
    fn fence(&self) -> Sealed {
        Sealed(Fence::during(self))
    }
}

impl InTerm for RouteGuard {
    fn fence(&self) -> Sealed {
        Sealed(Fence::During(Arc::clone(&self.view.shared), self.token()))
    }
}

impl<P: Deref<Target: InTerm>> InTerm for P {
    fn fence(&self) -> Sealed {
        (**self).fence()
    }
}
