"""Installing Granary, and replacing its pods under load, with nothing but ordinary probes."""

from load_client import LONGEST_GAP_S


def test_installation(granary):
    assert not granary.restarts(), "Kubernetes restarted containers while they waited for each other"
    with granary.load() as load:
        granary.finish(load)
    assert not load.failures


def test_rolling_restarts_of_nodes(granary):
    """Three in a row: whether a leader's clean stop costs an election depends on chance."""
    with granary.load() as load:
        for _ in range(3):
            load.serve_more()
            before = len(load.gaps)
            seconds = granary.restart("node")
            load.serve_more()
            print(f"nodes replaced in {seconds:.0f} s; longest time without a success: {max(load.gaps[before:])}")
        granary.finish(load)
    assert not load.failures
    assert max(load.gaps).seconds < LONGEST_GAP_S


def test_rollout_of_routers(granary):
    with granary.load() as load:
        load.serve_more()
        print(f"routers replaced in {granary.restart('router'):.0f} s")
        granary.finish(load)
    assert not load.failures
