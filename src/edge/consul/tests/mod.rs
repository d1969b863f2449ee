//! Tests.

mod values;
