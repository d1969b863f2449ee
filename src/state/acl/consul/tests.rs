//! Tests of Consul's policies, through the checks that handlers make.
