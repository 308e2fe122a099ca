"""Uses an installation as another project would.

Builds every program of docs/examples, with pkg-config or CMake, and runs it. Exports parts and the single header, and
compiles them alone.
"""

import os
import re
import shlex
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from ports import free_port

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "docs" / "examples"
MAKE = shlex.split(os.environ.get("MAKE", "make"))
CXX = shlex.split(os.environ.get("CXX", "c++"))
FLAGS = ["-std=c++23", "-O0", "-Wall", "-Wextra", "-Wpedantic", "-Werror"]
PATIENCE_S = 60

# What each program prints. The server runs until it is stopped, and has a check of its own.
PRINTS = {
    "hello": "hello\n",
    "embedded_database": "user:1 is Ada\nuser:2 is Grace\n3 visits\nlogged in\n",
    "three_nodes": "node 2 reads blue\nnode 3 reads blue\nwithout node 1, node 3 reads green\n",
    "replicated_map": "blue round\nblue round\nblue round\n",
    "redis_server": None,
    "counter": "",  # tests/service gives it arguments
}
# Programs that use only the headers without dependencies.
CORE = {"replicated_map", "redis_server"}
WITH_CMAKE = {"hello", "replicated_map", "counter"}  # one for each target of the package

USES_CORE = """
#include "seshat_core.hpp"
int main() {
  std::string request;
  seshat::resp::append_command(request, {"GET", "key"});
  return seshat::slot_of("key") == 12539 && request.starts_with("*2") ? 0 : 1;
}
"""
pytestmark = pytest.mark.xdist_group("make")  # tests that call make take turns


def run(*command, **options):
    """The output of a command, which must succeed."""
    command = [str(word) for word in command]
    print("$", shlex.join(command), flush=True)
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, **options)
    if done.returncode != 0:
        raise AssertionError(f"{shlex.join(command)} ended with {done.returncode}:\n{done.stdout}")
    return done.stdout


def side_by_side(function, arguments):
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        list(pool.map(function, arguments))  # raises what a call has raised


def make(*arguments):
    return run(*MAKE, "--no-print-directory", *arguments, cwd=ROOT)


def ask(port, request):
    """The reply of a server that may still be starting."""
    until = time.monotonic() + PATIENCE_S
    while True:
        try:
            with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S) as connection:
                connection.sendall(request)
                return connection.recv(1000)
        except ConnectionRefusedError:
            if time.monotonic() > until:
                raise
            time.sleep(0.02)


def check_redis_server(program, folder):
    port = free_port()
    with subprocess.Popen([program, str(port)], cwd=folder) as server:
        try:
            reply = ask(port, b"SET colour blue\r\n*2\r\n$3\r\nget\r\n$6\r\ncolour\r\n")
            assert reply == b"+OK\r\n$4\r\nblue\r\n", reply
        finally:
            server.kill()


def check_program(program):
    """Runs an example in an empty folder, and compares what it prints."""
    with tempfile.TemporaryDirectory() as folder:
        if program.name == "redis_server":
            return check_redis_server(program, folder)
        done = subprocess.run([program], cwd=folder, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        assert done.stdout == PRINTS[program.name], f"{program.name} printed\n{done.stdout}\n{done.stderr}"


def test_docs_show_an_example():
    """The program in docs/embedding.md is docs/examples/hello.cpp, which the other checks build and run."""
    page = (ROOT / "docs/embedding.md").read_text()
    assert (EXAMPLES / "hello.cpp").read_text() in page, "docs/embedding.md shows another program"
    assert (EXAMPLES / "hello.cpp").read_text() in (ROOT / "README.md").read_text(), "README.md shows another program"


@pytest.mark.nightly
def test_builds_with_pkg_config(prefix, build):
    build.mkdir()
    environment = os.environ | {"PKG_CONFIG_PATH": str(prefix / "lib/pkgconfig")}
    of_core, of_all = (run("pkg-config", "--cflags", "--libs", package, env=environment).split() for package in ("seshat-core", "seshat"))

    def compile_example(name):
        flags = of_core if name in CORE else of_all
        run(*CXX, *FLAGS, EXAMPLES / f"{name}.cpp", "-o", build / name, *flags, "-pthread")

    names = [name for name in PRINTS if name not in WITH_CMAKE]
    side_by_side(compile_example, names)
    for name in names:
        check_program(build / name)


@pytest.mark.long
def test_builds_with_cmake(prefix, build):
    run("cmake", "-S", EXAMPLES, "-B", build, f"-DCMAKE_PREFIX_PATH={prefix}", f"-DCMAKE_CXX_COMPILER={CXX[-1]}",
        f"-DCMAKE_CXX_FLAGS={shlex.join(FLAGS[1:])}")
    run("cmake", "--build", build, "--target", *WITH_CMAKE)
    for name in WITH_CMAKE:
        check_program(build / name)


def test_fetch_content_gives_the_core(build):
    """With the lines of docs/embedding.md."""
    lines = re.search(r"```cmake\n(.*?)```", (ROOT / "docs/embedding.md").read_text(), re.DOTALL)[1]
    build.mkdir()
    (build / "main.cpp").write_text(USES_CORE.replace('"seshat_core.hpp"', "<seshat/raft.hpp>\n#include <seshat/resp.hpp>\n#include <seshat/slots.hpp>"))
    (build / "CMakeLists.txt").write_text("cmake_minimum_required(VERSION 4.4)\nproject(mine CXX)\nadd_executable(my_program main.cpp)\n"
                                          + lines.replace("/path/to/seshat", str(ROOT)))  # fmt: skip
    run("cmake", "-S", build, "-B", build / "out", f"-DCMAKE_CXX_COMPILER={CXX[-1]}")
    run("cmake", "--build", build / "out")
    run(build / "out/my_program")


@pytest.mark.long
def test_exported_parts_compile(build):
    """Each part in a folder of its own, with the flags that `make export` prints."""

    def compile_part(part):
        printed = make("export", f"PART={part}", f"DEST={build / part}")
        flags = re.search("compile with (.*)", printed)[1].split()
        assert (build / part / "LICENSE").is_file()
        source = build / f"{part}.cpp"
        source.write_text(f'#include "seshat/{part}.hpp"\n')
        run(*CXX, *FLAGS, "-fsyntax-only", *flags, source)

    side_by_side(compile_part, ("raft", "slots", "kv", "store"))


def test_export_has_the_generated_page_and_names_the_optional_libraries(build):
    printed = make("export", "PART=database", f"DEST={build}")
    assert (build / "seshat/add_ons/http/page.hpp").is_file()
    assert set(re.findall(r"-DSESHAT_WITH_(\w+)", printed)) == {"HTTP", "LUA"}


def test_the_service_is_exported_without_nanopb(build):
    make("export", "PART=service", f"DEST={build / 'service'}", f"GEN={build / 'gen'}", "NANOPB=")
    assert not (build / "gen").exists()
    needed = re.findall("<(seshat/.*)>", (EXAMPLES / "counter.cpp").read_text())
    assert needed and all((build / "service" / name).exists() for name in needed)


def test_export_says_what_is_wrong(build):
    build.write_text("a file, not a folder")
    for part, folder, expected in (("resp", build, f"cannot write {build}"), ("nothing", build, "there is no part")):
        done = subprocess.run([ROOT / "scripts/export", "part", part, folder], capture_output=True, text=True, check=False)
        assert done.returncode == 1 and done.stderr.startswith(expected), done.stderr


def test_single_header_compiles(build):
    make("single-header", f"DEST={build / 'seshat_core.hpp'}")
    (build / "main.cpp").write_text(USES_CORE)
    run(*CXX, *FLAGS, build / "main.cpp", "-o", build / "main")
    run(build / "main")


@pytest.mark.nightly
def test_single_header_has_all_that_the_counter_needs(build):
    make("single-header", "PART=service", f"DEST={build / 'seshat_service.hpp'}")
    (build / "main.cpp").write_text(re.sub("<seshat/.*>", '"seshat_service.hpp"', (EXAMPLES / "counter.cpp").read_text()))
    run(*CXX, *FLAGS, "-fsyntax-only", build / "main.cpp")


def test_library_keeps_to_its_namespace(prefix):
    """A symbol of the library replaces that of the C library, such as pow(), in the whole program.

    Weak symbols with mangled names, or of asio, are the inline functions and templates of libraries, which every program that
    uses them has, too.
    """
    lines = run("nm", "--defined-only", "--extern-only", prefix / "lib/libseshat.a").splitlines()
    symbols = [line.split()[1:] for line in lines if len(line.split()) == 3]
    assert len(symbols) > 1000, "nm has listed too few symbols"
    foreign = [name for kind, name in symbols
               if not re.match(r"_ZN[KRO]*6seshat|DW\.ref\.|__clang_call_terminate", name)
               and (kind not in "WVu" or not name.startswith(("_Z", "asio_")))]
    assert not foreign, f"libseshat.a defines {foreign}"


def test_each_example_is_tested():
    assert {path.stem for path in EXAMPLES.glob("*.cpp")} == {*PRINTS, "small_server", "throttle"}  # tests/add_ons runs these two
