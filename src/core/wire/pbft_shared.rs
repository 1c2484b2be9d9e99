//! A new-view message whose value and encoding are shared by all its receivers.
//!
//! It contains every replica's view-change, up to 2 MiB. With one copy per receiver, the primary of sixteen
//! replicas needed 38 MB to start its view.

use super::pbft::NewView;
use crate::base::Body;
use std::ops::Deref;
use std::sync::Arc;

/// A [`NewView`] with its encoding. Clones share both.
#[derive(Clone, Debug, PartialEq)]
pub struct SharedView {
    new_view: Arc<NewView>,
    /// Invariant: the encoding of `new_view`.
    body: Body,
}

impl SharedView {
    /// Decodes the body of a message or record, and keeps that body. Returns `None` where `NewView::decode`
    /// does.
    pub fn decode(body: Body) -> Option<SharedView> {
        Some(SharedView { new_view: NewView::decode(body.bytes())?.into(), body })
    }
    /// Returns the encoding, as the body of a message or record.
    pub fn body(&self) -> &Body {
        &self.body
    }
    /// The same new-view without a reference to the buffer in which it arrived.
    pub fn detached(&self) -> SharedView {
        SharedView { new_view: self.new_view.clone(), body: self.body.detached() }
    }
    /// Returns an owned `NewView`, which is copied if it is still shared.
    pub fn into_inner(self) -> NewView {
        Arc::unwrap_or_clone(self.new_view)
    }
}

impl From<NewView> for SharedView {
    fn from(new_view: NewView) -> SharedView {
        SharedView { body: Body::new(new_view.encode().into()), new_view: new_view.into() }
    }
}
impl Deref for SharedView {
    type Target = NewView;
    fn deref(&self) -> &NewView {
        &self.new_view
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::View;
    use crate::crypto::Signature;

    #[test]
    fn clones_share_value_and_bytes() {
        let one = SharedView::from(NewView {
            view: View(3),
            changes: Vec::new(),
            signature: Signature::NONE,
            cosignature: Default::default(),
        });
        let other = one.clone();
        assert!(std::ptr::eq(&*one, &*other));
        assert_eq!(one.body().bytes().as_ptr(), other.body().bytes().as_ptr());
        assert_eq!(SharedView::decode(one.body().clone()), Some(other));
    }
}
