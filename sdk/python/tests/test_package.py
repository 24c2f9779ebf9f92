import pickle

import pytest

import generate
import guide
import quorate
import reference
from support import IMPORTS, ROOT


def test_the_generated_modules_are_current():
    modules = generate.generated()
    assert set(ROOT.glob("src/quorate/_sync/*.py")) <= set(modules)
    for path, text in modules.items():
        assert path.read_text(encoding="utf-8") == text, "run generate.py"


def test_the_reference_is_current():
    assert reference.PAGE.read_text(encoding="utf-8") == reference.page(), "run reference.py"


@pytest.mark.parametrize(
    ("layer", "banned"), [("_core", {"asyncio", "os", "socket", "ssl", "threading"}), ("_engine", {"asyncio"})]
)
def test_the_core_does_no_io_and_the_engine_needs_no_event_loop(layer, banned):
    for path in ROOT.glob(f"src/quorate/{layer}/*.py"):
        imports = {line.split()[1] for line in path.read_text().splitlines() if line.startswith(("import ", "from "))}
        assert not imports & banned, path


def test_the_examples_of_the_guide_run(quorate_cluster):
    environment = {**quorate_cluster.environment, **IMPORTS, "PYTEST_PLUGINS": "quorate._pytest_plugin"}
    assert guide.run_all(ROOT.parents[1] / "docs/book/src/guides/python.md", environment) > 5


@pytest.mark.parametrize("kind", [quorate.RefusedError, quorate.NotAppliedError, quorate.OutcomeUnknownError])
def test_an_error_can_pass_between_processes(kind):
    error = pickle.loads(pickle.dumps(kind("text", code="refused", refusal="overflow", current=3)))
    assert (type(error), str(error), error.refusal, error.current) == (kind, "text", "overflow", 3)
