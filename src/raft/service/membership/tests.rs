//! The decisions of the reconciler.
