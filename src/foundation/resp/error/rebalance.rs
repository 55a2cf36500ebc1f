//! Errors of CLUSTER REBALANCE.

use super::ErrorReply;

texts! {
    /// Unknown arguments.
    REBALANCE_SYNTAX = "ERR syntax error. Use CLUSTER REBALANCE STATUS, PLAN or WEIGHT [<weight>]";
    /// PLAN without measurements.
    REBALANCE_OFF = "ERR There is no plan while cluster-rebalance is off. Set it to dry-run on all nodes";
    /// WEIGHT.
    INVALID_WEIGHT = "ERR The weight must be an integer from 0 to 1000";
    /// WEIGHT on a replica.
    WEIGHT_ON_REPLICA = "ERR A replica copies the weight of its primary. Set it there";
}
