import pytest

import quorate


def test_each_call_has_the_result_of_its_usual_method(client, name):
    pipeline = client.pipeline()
    counter, register, queue = pipeline.counter(name), pipeline.register(f"{name}/text"), pipeline.queue(name)
    counter.set(5, ttl=600)
    added = counter.add(2, max=7)
    counter.compare_and_set(7, 8)
    counter.persist()
    register.compare_and_set(None, "a")
    register.set_json([1])
    register.append(" ")
    register.expire(600)
    left = pipeline.limit(name, rate=3, per=600).take()
    job = queue.submit({"to": "ada"}, unique="u", unique_while_pending=True, max_backoff=3600)
    again = queue.enqueue("x", unique="u")
    assert pipeline.execute()[1] == added.value == 7
    assert (left.value, again.value) == (2, quorate.Submitted(job.value, created=False))
    assert (client.counter(name).get(), client.register(register.name).get_json()) == (8, [1])

    with client.pipeline() as cleanup:
        cleanup.queue(name).cancel(job.value)
        cleanup.counter(name).delete()
    assert client.queue(name).enqueue("x", unique="u").created


def test_a_refusal_or_an_exception_applies_nothing(client, name):
    with pytest.raises(quorate.RefusedError) as refused, client.pipeline() as pipeline:
        first = pipeline.counter(name).add()
        pipeline.counter(name).add(-5, min=0)
    assert (refused.value.index, refused.value.refusal) == (1, "out_of_bounds")
    with pytest.raises(RuntimeError, match="not been applied"):
        _ = first.value
    with pytest.raises(TypeError, match="no result"), client.pipeline() as pipeline:
        bool(pipeline.counter(name).add())
    assert client.counter(name).get() == 0


def test_a_pipeline_runs_once(client, name):
    with client.pipeline() as pipeline:
        pipeline.counter(name).add()
        pipeline.execute()
    with pytest.raises(RuntimeError, match="already executed"):
        pipeline.counter(name).add()
    assert client.counter(name).get() == 1


@pytest.mark.parametrize("key", ["", " a", "a\r\nQuorate-Fence: 1", "a\n", "é", "k" * 257])
def test_a_key_that_does_not_fit_a_header_fails_at_once(client, key):
    with pytest.raises(ValueError, match="printable ASCII"):
        client.pipeline(idempotency_key=key)
