"""The C++ tests of unit/, sim/ and cluster/. Each function stands for one program; the Makefile says what is in it."""

import catch2

BATCH_SIZES = {"core": 30, "unit": 30, "portable": 30, "sim": 1, "crash": 1, "cluster": 1}


def pytest_generate_tests(metafunc):
    name = metafunc.function.__name__.removeprefix("test_")
    catch2.parametrize(metafunc, f"{name}_tests", BATCH_SIZES[name])


def test_core(case, request):
    batch, name = case
    batch.check(name, request.session)


def test_unit(case, request):
    batch, name = case
    batch.check(name, request.session)


def test_portable(case, request):
    batch, name = case
    batch.check(name, request.session)


def test_sim(case, request):
    batch, name = case
    batch.check(name, request.session)


def test_crash(case, request):
    batch, name = case
    batch.check(name, request.session)


def test_cluster(case, request):
    batch, name = case
    batch.check(name, request.session)
