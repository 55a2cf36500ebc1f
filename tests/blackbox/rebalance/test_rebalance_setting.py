"""`cluster-rebalance` takes yes and no, like `cluster-lossless`."""

from cluster_kit import ask


def test_yes_and_no_mean_on_and_off(clusters):
    node = clusters.node(extra=("--cluster-rebalance", "yes"))
    assert ask(node, "CONFIG", "GET", "cluster-rebalance")[1] == b"on"
    ask(node, "CONFIG", "SET", "cluster-rebalance", "no")
    assert ask(node, "CONFIG", "GET", "cluster-rebalance")[1] == b"off"
