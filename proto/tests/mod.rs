//! Tests of the code that is not generated. As unit tests, they would compile all generated code a second time.

mod failure;
mod history;
mod message;
mod weight;
