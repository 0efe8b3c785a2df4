//! Targets for the parsers, with one file for each part of the server. Texts of one input are separated by the byte 0xFF.

pub mod auth;
pub mod backup;
pub mod callbacks;
pub mod config;
pub mod http_api;
pub mod nexus;
pub mod peers;
pub mod proto;
pub mod queries;
pub mod requests;
pub mod schedules;
pub mod storage;
pub mod tables;
pub mod times;
pub mod web;
