// TLS for clients and between nodes, and the secret of a cluster. The certificates are made with
// the openssl tool.
#include "seshat/tls.hpp"

#include <openssl/ssl.h>

#include "certificates.hpp"
#include "harness.hpp"

namespace seshat::tests::tls_test {
namespace {

using Settings = std::map<std::string, std::string>;

std::string quoted(const std::string& text) { return '"' + text + '"'; }

// Runs a test without and with I/O threads.
std::string threads() { return GENERATE("1", "3"); }

// Nodes with a TLS port each. The authority "ca" signed the certificates "node" and "client", and
// the authority "other" signed "stranger".
class TlsCluster {
 public:
  explicit TlsCluster(int nodes = 1, Settings settings = {}) : made_(dir_.path()) {
    made_.authority("ca");
    made_.authority("other");
    made_.certificate("node", {});
    made_.certificate("client", {});
    made_.certificate("stranger", {.by = "other"});
    cluster_.emplace(ClusterOptions{.nodes = nodes, .started = false});
    for (const int node : cluster_->nodes()) {
      Settings all = {{"client.tls_port", std::to_string(port(node))},
                      {"client.tls_cert_file", quoted(made_.certificate("node"))},
                      {"client.tls_key_file", quoted(made_.key("node"))},
                      {"client.tls_ca_file", quoted(made_.certificate("ca"))}};
      for (const auto& [name, value] : settings) all[name] = value;
      cluster_->set_settings(node, all);
    }
    cluster_->start_all();
  }

  [[nodiscard]] Cluster& nodes() { return *cluster_; }
  [[nodiscard]] const Certificates& made() const { return made_; }
  [[nodiscard]] Port port(int node) { return ports_[node].number(); }

  // Runs redis-cli, which trusts the authority `ca` and uses the certificate `shown`, if any.
  [[nodiscard]] std::string redis_cli(int node, const Arguments& words,
                                      const std::string& shown = "client",
                                      const std::string& ca = "ca") {
    Arguments command = {"redis-cli", "--tls",
                         "-h",        "127.0.0.1",
                         "-p",        std::to_string(port(node)),
                         "--cacert",  made_.certificate(ca)};
    if (!shown.empty()) {
      command.insert(command.end(),
                     {"--cert", made_.certificate(shown), "--key", made_.key(shown)});
    }
    command.insert(command.end(), words.begin(), words.end());
    std::string output = run(command, 20s).output;
    while (output.ends_with('\n')) output.pop_back();
    return output;
  }

 private:
  TemporaryDir dir_;
  Certificates made_;
  std::map<int, ReservedPort> ports_;
  std::optional<Cluster> cluster_;
};

// Like Client, but with TLS and the certificate "client".
class TlsClient {
 public:
  explicit TlsClient(TlsCluster& cluster, int node = 1, int version = TLS1_3_VERSION)
      : TlsClient(cluster, Client(cluster.port(node)), version) {}
  TlsClient(TlsCluster& cluster, Client socket, int version = TLS1_3_VERSION)
      : socket_(std::move(socket)) {
    const Certificates& made = cluster.made();
    const auto fault = context_.load({{"cert", made.certificate("client")},
                                      {"key", made.key("client")},
                                      {"ca", made.certificate("ca")}},
                                     tls::Role::kClient, tls::PeerVerification::kRequired);
    if (fault) throw std::runtime_error(fault->path + ": " + fault->description);
    SSL_CTX_set_max_proto_version(context_.native_handle(), version);
    session_ = std::make_unique<tls::Session>(context_, "localhost");
    std::size_t end = 0;
    (void)session_->decrypt({}, input_, end);
    while (!session_->is_established()) {
      flush();
      read_more();
    }
    flush();
  }

  void send(const Arguments& arguments) { send_raw(Client::encoded(arguments)); }
  void send_raw(std::string bytes) {
    if (!session_->encrypt(bytes)) throw ConnectionError(session_->failure_reason());
    socket_.send_raw(bytes);
  }
  [[nodiscard]] std::string receive() {
    for (;;) {
      const resp::Status status = parser_.parse(std::string_view(input_).substr(begin_));
      begin_ += parser_.consumed();
      if (status == resp::Status::kComplete) return text_of(parser_.take());
      input_.erase(0, std::exchange(begin_, 0));
      read_more();
    }
  }
  template <class... Args>
  [[nodiscard]] std::string ask(const Args&... args) {
    send(Arguments{std::string(args)...});
    return receive();
  }
  // Returns whether the node closes the connection. A timeout does not count.
  [[nodiscard]] bool is_closed() {
    try {
      (void)receive();
      return false;
    } catch (const ConnectionError& error) {
      return !std::string_view(error.what()).starts_with("nothing came");
    }
  }
  void set_timeout(Milliseconds timeout) { socket_.set_timeout(timeout); }
  // Tells the node that no more requests follow.
  void end_input() {
    session_->close();
    flush();
  }

 private:
  void flush() {
    socket_.send_raw(session_->pending_output());
    session_->pending_output().clear();
  }
  void read_more() {
    const std::string sealed = socket_.receive_bytes();
    const std::size_t before = input_.size();
    std::size_t end = before;
    const auto status = session_->decrypt(sealed, input_, end);
    input_.resize(end);
    if (status == tls::Session::Status::kFailed) throw ConnectionError(session_->failure_reason());
    if (status == tls::Session::Status::kClosed && end == before) throw ConnectionError("closed");
  }

  Client socket_;
  tls::Context context_;
  std::unique_ptr<tls::Session> session_;
  std::string input_;
  std::size_t begin_ = 0;
  resp::ReplyParser parser_;
};

bool cannot_run() { return skips(Certificates::why_not()); }

void await_writes(TlsClient& client) {
  REQUIRE(eventually(10s, [&] { return client.ask("SET", "first", "1") == "+OK"; }));
}

// Connects to the first node as soon as it answers.
TlsClient client_of(TlsCluster& cluster) {
  REQUIRE(eventually(10s, [&] { return cluster.redis_cli(1, {"PING"}) == "PONG"; }));
  return TlsClient(cluster);
}

// ---- Clients ---------------------------------------------------------------------------------------

TEST_CASE(
    "redis-cli works with TLS, is redirected to the leader's TLS port, and survives a failover") {
  if (cannot_run()) return;
  TlsCluster cluster(3);
  Cluster& nodes = cluster.nodes();
  const int leader = nodes.leader();
  const int follower = nodes.others(leader).front();
  REQUIRE(nodes.settled());
  CHECK(cluster.redis_cli(leader, {"SET", "k", "v"}) == "OK");
  CHECK(cluster.redis_cli(follower, {"GET", "k"}) ==
        "MOVED 7629 127.0.0.1:" + std::to_string(cluster.port(leader)));
  CHECK(nodes.client(follower).ask("GET", "k") == "-MOVED 7629 " + nodes.client_addr(leader));
  CHECK(cluster.redis_cli(follower, {"-c", "GET", "k"}) == "v");
  // CLUSTER shows each client the ports of its own kind, for every node.
  for (const int node : nodes.nodes()) {
    const std::string tls_port = std::to_string(cluster.port(node));
    const std::string port = std::to_string(nodes.port(node));
    for (const std::string what : {"SLOTS", "NODES"}) {
      CHECK_THAT(cluster.redis_cli(follower, {"CLUSTER", what}),
                 ContainsSubstring(tls_port) && !ContainsSubstring(port));
      CHECK_THAT(nodes.client(follower).ask("CLUSTER", what),
                 ContainsSubstring(port) && !ContainsSubstring(tls_port));
    }
    CHECK_THAT(cluster.redis_cli(follower, {"CLUSTER", "SHARDS"}),
               ContainsSubstring("tls-port\n" + tls_port));
  }
  nodes.kill(leader);
  CHECK(eventually(15s,
                   [&] { return cluster.redis_cli(follower, {"-c", "SET", "k", "w"}) == "OK"; }));
  CHECK(cluster.redis_cli(follower, {"-c", "GET", "k"}) == "w");
}

TEST_CASE("a TLS port refuses clients without a valid certificate, and logs why") {
  if (cannot_run()) return;
  TlsCluster cluster(1, {{"node.threads", threads()}});
  TlsClient client = client_of(cluster);
  // The client does not trust the node, the node does not trust the client, and no certificate.
  CHECK_THAT(cluster.redis_cli(1, {"PING"}, "client", "other"), ContainsSubstring("verify failed"));
  CHECK(eventually(5s, [&] {  // the node logs at most one line per second
    CHECK(cluster.redis_cli(1, {"PING"}, "stranger") != "PONG");
    return cluster.nodes().log_contains(1, "its certificate was refused", 0ms);
  }));
  CHECK(eventually(5s, [&] {
    CHECK(cluster.redis_cli(1, {"PING"}, "") != "PONG");
    return cluster.nodes().log_contains(1, "it sent no certificate", 0ms);
  }));
  // Requests without TLS, and random data.
  CHECK(eventually(5s, [&] {
    Client plain(cluster.port(1));
    plain.send({"PING"});
    CHECK(plain.receive_bytes(Client::AtEnd::kStop).find("PONG") == std::string::npos);
    return cluster.nodes().log_contains(1, "received data is not TLS", 0ms);
  }));
  Client garbage(cluster.port(1));
  garbage.send_raw(std::string(5000, '\x16'));
  (void)garbage.receive_bytes(Client::AtEnd::kStop);
  CHECK(client.ask("PING") == "+PONG");
  CHECK(cluster.nodes().figure(1, "stats", "tls_handshakes_failed") >= 4);
}

TEST_CASE("an optional client certificate may be missing, but not invalid") {
  if (cannot_run()) return;
  TlsCluster cluster(1, {{"client.tls_auth_clients", "\"optional\""}});
  (void)client_of(cluster);
  CHECK(cluster.redis_cli(1, {"PING"}, "") == "PONG");
  CHECK(cluster.redis_cli(1, {"PING"}, "stranger") != "PONG");
}

TEST_CASE("an unfinished TLS handshake times out, and delays nobody", "[waits]") {
  if (cannot_run()) return;
  TlsCluster cluster(1, {{"node.threads", threads()}});
  TlsClient client = client_of(cluster);
  await_writes(client);
  const auto connected = [&] { return cluster.nodes().figure(1, "clients", "connected_clients"); };
  const std::uint64_t before = connected();
  std::vector<Client> silent;
  const auto start = SteadyClock::now();
  for (int i = 0; i < 20; ++i) {
    silent.emplace_back(cluster.port(1));
    // Nothing, or the beginning of a handshake.
    if (i % 2 == 1) silent.back().send_raw(std::string("\x16\x03\x01\x02\x00\x01\x00", 7));
  }
  CHECK(eventually(5s, [&] { return connected() == before + silent.size(); }));
  CHECK(client.ask("SET", "k", "v") == "+OK");
  REQUIRE(eventually(15s, [&] { return client.ask("GET", "k") == "v" && connected() == before; }));
  const auto took = std::chrono::duration_cast<Milliseconds>(SteadyClock::now() - start);
  report("20 unfinished handshakes were gone after ", took.count(), " ms");
  CHECK(took >= 9s);
  for (Client& each : silent) CHECK(each.receive_bytes(Client::AtEnd::kStop).empty());
  CHECK(cluster.nodes().log_contains(1, "the handshake timed out"));
}

TEST_CASE("SIGHUP loads a renewed certificate, and open connections stay open") {
  if (cannot_run()) return;
  TlsCluster cluster;
  TlsClient client = client_of(cluster);
  const Certificates& made = cluster.made();
  made.certificate("renewed", {.by = "other"});
  write_text(made.certificate("node"), read_text(made.certificate("renewed")));
  cluster.nodes().process(1).hang_up();  // the key does not fit yet
  CHECK(cluster.nodes().log_contains(1, "is not the key of the certificate"));
  CHECK(cluster.redis_cli(1, {"PING"}) == "PONG");
  write_text(made.key("node"), read_text(made.key("renewed")));
  REQUIRE(cluster.nodes().reload(1));
  CHECK(cluster.redis_cli(1, {"PING"}, "client", "other") == "PONG");
  CHECK(cluster.redis_cli(1, {"PING"}) != "PONG");
  CHECK(client.ask("PING") == "+PONG");
}

TEST_CASE("pipelines and large values pass through TLS unchanged and in order") {
  if (cannot_run()) return;
  TlsCluster cluster(1, {{"node.threads", threads()}});
  TlsClient client = client_of(cluster);
  await_writes(client);
  std::string requests;
  for (int i = 0; i < 1000; ++i) {
    const std::string number = std::to_string(i);
    requests +=
        Client::encoded({"SET", "k" + number, number}) + Client::encoded({"GET", "k" + number});
  }
  client.send_raw(requests);
  int wrong = 0;
  for (int i = 0; i < 1000; ++i) {
    wrong += client.receive() == "+OK" ? 0 : 1;
    wrong += client.receive() == std::to_string(i) ? 0 : 1;
  }
  CHECK(wrong == 0);
  std::string value(65'536, ' ');
  for (std::size_t i = 0; i < value.size(); ++i) value[i] = static_cast<char>(i * 31 % 251);
  CHECK(client.ask("SET", "large", value) == "+OK");
  CHECK(client.ask("GET", "large") == value);
  // In pieces that do not match the TLS records: 1 byte, then 2, then 3, ...
  const std::string ping = Client::encoded({"ECHO", "hello"});
  for (std::size_t at = 0, size = 1; at < ping.size(); at += size++) {
    client.send_raw(ping.substr(at, size));
  }
  CHECK(client.receive() == "hello");
}

TEST_CASE("replies that a TLS client reads late are complete, and count as its memory until then") {
  if (cannot_run()) return;
  TlsCluster cluster(1, {{"node.threads", threads()}});
  TlsClient busy = client_of(cluster);
  await_writes(busy);
  const std::string value(65'536, 'v');
  REQUIRE(busy.ask("SET", "large", value) == "+OK");
  constexpr int kGets = 1000;  // 66 MB of replies
  TlsClient slow(cluster);
  std::string gets;
  for (int i = 0; i < kGets; ++i) gets += Client::encoded({"GET", "large"});
  slow.send_raw(gets);
  CHECK(eventually(10s, [&] {
    CHECK(busy.ask("PING") == "+PONG");
    return cluster.nodes().figure(1, "memory", "mem_clients_normal") > 4'000'000;
  }));
  int wrong = 0;
  for (int i = 0; i < kGets; ++i) wrong += slow.receive() == value ? 0 : 1;
  CHECK(wrong == 0);
}

TEST_CASE("a TLS client that has closed its sending side gets all replies") {
  if (cannot_run()) return;
  TlsCluster cluster(1, {{"node.threads", threads()}});
  TlsClient other = client_of(cluster);
  await_writes(other);
  for (const int version : {TLS1_2_VERSION, TLS1_3_VERSION}) {
    TlsClient client(cluster, 1, version);
    REQUIRE(other.ask("CLIENT", "PAUSE", "500") == "+OK");
    client.send_raw("SET k v\r\nGET k\r\nSET k");
    client.end_input();
    CHECK(client.receive() == "+OK");
    CHECK(client.receive() == "v");
    CHECK(client.is_closed());
  }
  TlsClient too_large(cluster);
  too_large.send({"SET", "k", std::string(12 << 20, 'x')});
  CHECK_THAT(too_large.receive(), StartsWith("-ERR request too large: "));
  CHECK(too_large.is_closed());
}

TEST_CASE("TLS 1.2 and 1.3 both work") {
  if (cannot_run()) return;
  TlsCluster cluster(1, {{"node.threads", threads()}});
  TlsClient first = client_of(cluster);
  await_writes(first);
  for (const int version : {TLS1_2_VERSION, TLS1_3_VERSION}) {
    TlsClient client(cluster, 1, version);
    const std::string value(65'536, 'v');
    CHECK(client.ask("SET", "large", value) == "+OK");
    CHECK(client.ask("GET", "large") == value);
  }
}

TEST_CASE("passwords, client limits and CLIENT KILL work the same with TLS") {
  if (cannot_run()) return;
  TlsCluster cluster(1, {{"node.threads", threads()}});
  TlsClient admin = client_of(cluster);
  CHECK(admin.ask("CONFIG", "SET", "requirepass", "s3cret") == "+OK");
  {
    TlsClient stranger(cluster);
    CHECK(stranger.ask("GET", "k") == "-NOAUTH Authentication required.");
    CHECK(stranger.ask("AUTH", "s3cret") == "+OK");
    CHECK_THAT(stranger.ask("CLIENT", "INFO"), ContainsSubstring("addr=127.0.0.1:"));
  }
  CHECK(admin.ask("CONFIG", "SET", "requirepass", "") == "+OK");
  TlsClient killed(cluster);
  CHECK(killed.ask("CLIENT", "ID") != admin.ask("CLIENT", "ID"));
  CHECK(admin.ask("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes") == ":1");
  CHECK(killed.is_closed());
  TlsClient idle(cluster);
  CHECK(admin.ask("CONFIG", "SET", "timeout", "1") == "+OK");
  CHECK(eventually(10s, [&] {
    return admin.ask("PING") == "+PONG" &&
           cluster.nodes().figure(1, "clients", "connected_clients") ==
               2;  // including the client of figure()
  }));
  CHECK(idle.is_closed());
  CHECK(admin.ask("CONFIG", "SET", "timeout", "0", "maxclients", "2") == "+OK");
  REQUIRE(eventually(10s, [&] {  // until the node has noticed that the client of figure() is gone
    return admin.ask("INFO", "clients").find("connected_clients:1\r\n") != std::string::npos;
  }));
  TlsClient second(cluster);
  CHECK(second.ask("PING") == "+PONG");
  Client third(cluster.port(1));
  third.set_timeout(5s);  // less than the 10 s that the node waits for a handshake
  CHECK(third.receive_bytes(Client::AtEnd::kStop).empty());
  CHECK_THAT(admin.ask("INFO", "stats"), ContainsSubstring("rejected_connections:1\r\n"));
  CHECK(admin.ask("PING") == "+PONG");
}

TEST_CASE("protected mode refuses TLS clients on other machines, and tells them why", "[waits]") {
  if (cannot_run()) return;
  const std::optional<sockaddr_in> elsewhere = own_address();
  if (skips(elsewhere ? std::nullopt
                      : std::optional<std::string>("this machine has loopback alone"))) {
    return;
  }
  TlsCluster cluster(1, {{"node.threads", threads()}});
  TlsClient client = client_of(cluster);
  TlsClient denied(cluster, Client(cluster.port(1), *elsewhere));
  CHECK_THAT(denied.ask("SET", "k", "v"),
             StartsWith("-DENIED Seshat is running in protected mode"));
  CHECK(denied.is_closed());
  TlsClient silent(cluster, Client(cluster.port(1), *elsewhere));
  silent.set_timeout(15s);
  CHECK(silent.is_closed());  // a client that sends nothing is disconnected, too
  CHECK(client.ask("CONFIG", "SET", "protected-mode", "no") == "+OK");
  TlsClient admitted(cluster, Client(cluster.port(1), *elsewhere));
  CHECK(admitted.ask("PING") == "+PONG");
}

TEST_CASE("a node can serve TLS only, and subcommands find its port in the configuration") {
  if (cannot_run()) return;
  TlsCluster cluster(1, {{"client.tls_only", "true"}});
  Cluster& nodes = cluster.nodes();
  TlsClient client = client_of(cluster);
  await_writes(client);
  CHECK_THROWS_AS(Client(nodes.port(1)), ConnectionError);
  CHECK(client.ask("CONFIG", "GET", "port") == "port 0");
  CHECK_THAT(client.ask("CLUSTER", "SLOTS"), ContainsSubstring(std::to_string(cluster.port(1))));
  const Finished members = run_seshat({"members", "--config", nodes.config_file(1).string()}, 30s);
  CHECK(members.done());
  CHECK_THAT(members.output, ContainsSubstring("127.0.0.1:" + std::to_string(cluster.port(1))));
  const std::string addr = "127.0.0.1:" + std::to_string(cluster.port(1));
  const Process::Variables shown = {
      {"SESHAT_CLIENT_TLS_CA_FILE", cluster.made().certificate("ca")},
      {"SESHAT_CLIENT_TLS_CERT_FILE", cluster.made().certificate("client")},
      {"SESHAT_CLIENT_TLS_KEY_FILE", cluster.made().key("client")}};
  CHECK(run_seshat({"members", "--tls", "--addr", addr}, 30s, shown).done());
  const Finished without =
      run_seshat({"members", "--tls", "--addr", addr}, 30s,
                 {{"SESHAT_CLIENT_TLS_CA_FILE", cluster.made().certificate("ca")}});
  CHECK(without.status == ExitStatus{3, 0});
  CHECK_THAT(without.output, ContainsSubstring("it requires a certificate"));
  const Finished other =
      run_seshat({"members", "--tls", "--addr", addr}, 30s,
                 {{"SESHAT_CLIENT_TLS_CA_FILE", cluster.made().certificate("other")}});
  CHECK(other.status == ExitStatus{3, 0});
  CHECK_THAT(other.output, ContainsSubstring("its certificate was refused"));
}

TEST_CASE("an invalid certificate or key is reported at the start, with setting and file") {
  if (cannot_run()) return;
  const TemporaryDir dir;
  const Certificates made(dir.path());
  made.authority("ca");
  made.authority("other");
  made.certificate("node", {});
  made.certificate("another", {});
  made.certificate("old", {.days = 0});
  made.certificate("stranger", {.by = "other"});
  write_text(made.path("text.crt"), "no certificate\n");
  write_text(made.path("short"), "too-short\n");
  write_text(made.path("blanks"), "a secret of several words\n");
  const std::string file = made.path("seshat.toml");
  const auto refused = [&](const Settings& settings) {
    std::string text = "node.data_dir = " + quoted(made.path("data")) + "\n";
    for (const auto& [name, value] : settings) text += name + " = " + value + "\n";
    write_text(file, text);
    const Finished checked = run_seshat({"--config", file, "--check-config"}, 20s);
    const Finished started = run_seshat({"--config", file}, 20s);
    CHECK(checked.status == ExitStatus{2, 0});
    CHECK(started.status == ExitStatus{2, 0});
    CHECK(checked.output == started.output);
    return started.output;
  };
  const auto client = [&](const std::string& cert, const std::string& key) {
    return refused({{"client.tls_port", "6380"},
                    {"client.tls_cert_file", quoted(made.path(cert))},
                    {"client.tls_key_file", quoted(made.path(key))},
                    {"client.tls_auth_clients", "\"no\""}});
  };
  CHECK_THAT(client("none.crt", "node.key"),
             ContainsSubstring("seshat.toml:3: client.tls_cert_file = ") &&
                 ContainsSubstring("none.crt\": can't be read: No such file or directory"));
  CHECK_THAT(client("old.crt", "old.key"), ContainsSubstring("the certificate expired on 20"));
  CHECK_THAT(client("text.crt", "node.key"),
             ContainsSubstring("must be a certificate in PEM form"));
  CHECK_THAT(
      client("node.crt", "another.key"),
      ContainsSubstring("client.tls_key_file") &&
          ContainsSubstring("is not the key of the certificate in " + made.path("node.crt")));
  const auto peer = [&](const std::string& cert, const std::string& ca) {
    return refused({{"peer_tls.cert_file", quoted(made.certificate(cert))},
                    {"peer_tls.key_file", quoted(made.key(cert))},
                    {"peer_tls.ca_file", quoted(made.path(ca))}});
  };
  CHECK_THAT(peer("node", "none.crt"), ContainsSubstring("peer_tls.ca_file = "));
  CHECK_THAT(peer("stranger", "ca.crt"),
             ContainsSubstring("peer_tls.cert_file") &&
                 ContainsSubstring("it was not signed by the authority in"));
  CHECK_THAT(refused({{"cluster.secret_file", quoted(made.path("short"))}}),
             ContainsSubstring("cluster.secret_file") && ContainsSubstring("must have 16 to 512") &&
                 !ContainsSubstring("too-short"));
  CHECK_THAT(refused({{"cluster.secret_file", quoted(made.path("blanks"))}}),
             ContainsSubstring("cluster.secret_file") &&
                 ContainsSubstring("must not contain spaces") && !ContainsSubstring("several"));
}

// ---- TLS between nodes --------------------------------------------------------------------------

// The TLS settings of a node.
Settings peer_tls(const Certificates& made, const std::string& certificate, const std::string& ca) {
  return {{"peer_tls.cert_file", quoted(made.certificate(certificate))},
          {"peer_tls.key_file", quoted(made.key(certificate))},
          {"peer_tls.ca_file", quoted(made.certificate(ca))}};
}

// The node must fail to join, and log `reason`.
void check_cannot_join(Cluster& cluster, int node, const std::string& reason) {
  cluster.wipe(node);
  cluster.join(node, 1);
  const auto ended = cluster.process(node).wait(30s);
  CHECK(ended == ExitStatus{1, 0});
  CHECK(cluster.log_contains(node, reason));
  CHECK(!cluster.members(1).contains(node));
  cluster.remove_from_nodes(node);
}

TEST_CASE(
    "with TLS between nodes, failover works, and nodes without a valid certificate cannot join",
    "[waits]") {
  if (cannot_run()) return;
  const TemporaryDir dir;
  const Certificates made(dir.path());
  made.authority("ca");
  made.authority("other");
  made.certificate("node", {});
  made.certificate("stranger", {.by = "other"});
  Cluster cluster({.nodes = 3, .spares = 3, .started = false});
  for (const int node : cluster.nodes()) cluster.set_settings(node, peer_tls(made, "node", "ca"));
  cluster.start_all();
  const int leader = cluster.leader();
  CHECK(cluster.settled());
  CHECK(cluster.client(leader).ask("SET", "k", "v") == "+OK");
  // Node 4 has a certificate of another authority. Both sides log this, in few lines.
  cluster.set_settings(4, peer_tls(made, "stranger", "other"));
  check_cannot_join(cluster, 4, "certificate is not accepted");
  CHECK(cluster.log_contains(1,
                             "refused a node: the TLS handshake failed: it closed the connection"));
  // Node 4 trusts the others, but they do not trust it.
  write_text(made.certificate("both"),
             read_text(made.certificate("ca")) + read_text(made.certificate("other")));
  cluster.set_settings(4, peer_tls(made, "stranger", "both"));
  check_cannot_join(cluster, 4, "this node can't join the cluster");
  CHECK(cluster.log_contains(1,
                             "refused a node: the TLS handshake failed: the other node's "
                             "certificate is not accepted"));
  check_cannot_join(cluster, 5,
                    "perhaps it speaks TLS: then this node needs the secret or peer_tls too");
  CHECK(cluster.log_contains(1, "does not speak TLS"));
  CHECK(std::ranges::count(cluster.log(1), '\n') < 30);
  // Node 6 has a valid certificate.
  cluster.set_settings(6, peer_tls(made, "node", "ca"));
  cluster.join(6, 1);
  CHECK(cluster.has_members({1, 2, 3, 6}));
  cluster.kill(leader);
  const int next = cluster.leader_after(leader);
  CHECK(cluster.cluster_client().ask("GET", "k") == "v");
  CHECK(cluster.client(next).ask("SET", "k", "w") == "+OK");
  const auto start = SteadyClock::now();
  cluster.start(leader);
  CHECK(cluster.caught_up());
  const auto took = std::chrono::duration_cast<Milliseconds>(SteadyClock::now() - start);
  report("a restarted node had caught up after ", took.count(), " ms");
}

TEST_CASE(
    "certificates, authority and secret of a cluster can be replaced without an error for "
    "clients") {
  if (cannot_run()) return;
  const TemporaryDir dir;
  const Certificates made(dir.path());
  for (const char* authority : {"ca", "next-ca"}) made.authority(authority);
  made.certificate("old", {});
  made.certificate("new", {.by = "next-ca"});
  const std::string old_ca = read_text(made.certificate("ca"));
  const std::string new_ca = read_text(made.certificate("next-ca"));
  const std::string old_secret = "the-secret-until-now\n";
  const std::string new_secret = "the-secret-from-now-on\n";
  // Changes the files of a node. It reads them at SIGHUP or at its next start.
  const auto give = [&](int node, const std::string& shown, const std::string& authorities,
                        const std::string& secrets) {
    const std::string own = "node-" + std::to_string(node);
    write_text(made.certificate(own), read_text(made.certificate(shown)));
    write_text(made.key(own), read_text(made.key(shown)));
    write_text(made.certificate(own + "-ca"), authorities);
    write_text(made.path(own + "-secret"), secrets);
  };
  Cluster cluster({.nodes = 3, .started = false});
  for (const int node : cluster.nodes()) {
    const std::string own = "node-" + std::to_string(node);
    Settings settings = peer_tls(made, own, own + "-ca");
    settings["cluster.secret_file"] = quoted(made.path(own + "-secret"));
    cluster.set_settings(node, settings);
    give(node, "old", old_ca, old_secret);
  }
  cluster.start_all();
  const int leader = cluster.leader();
  REQUIRE(cluster.settled());
  Writers writers(cluster, 2);
  const auto change_all = [&](const std::string& shown, const std::string& authorities,
                              const std::string& secrets) {
    for (const int node : cluster.nodes()) {
      give(node, shown, authorities, secrets);
      REQUIRE(cluster.reload(node));
      REQUIRE(writers.await_more(10));
    }
  };
  change_all("old", old_ca + new_ca, old_secret + new_secret);
  change_all("new", old_ca + new_ca, new_secret + old_secret);
  change_all("new", new_ca, new_secret);
  // This node has only the new certificates, and must be able to connect to the others.
  const int restarted = cluster.others(leader).front();
  cluster.kill(restarted);
  cluster.start(restarted);
  CHECK(cluster.caught_up());
  writers.stop();
  CHECK(writers.unexpected_replies().empty());
  CHECK(writers.unknown_count() == 0);
  CHECK(cluster.leader() == leader);
}

TEST_CASE("nodes refuse a certificate with another host name, until that is corrected", "[waits]") {
  if (cannot_run()) return;
  const TemporaryDir dir;
  const Certificates made(dir.path());
  made.authority("ca");
  made.certificate("shared", {.names = "DNS:seshat-node"});
  Settings settings = peer_tls(made, "shared", "ca");
  Cluster cluster({.nodes = 3, .started = false});
  for (const int node : cluster.nodes()) cluster.set_settings(node, settings);
  cluster.start_all();
  REQUIRE(cluster.log_contains(1, "does not contain the host that was dialed"));
  CHECK(!cluster.leader_now());
  SECTION("by a renewed certificate, without a signal") {
    made.certificate("renewed", {});
    write_text(made.certificate("shared"), read_text(made.certificate("renewed")));
    write_text(made.key("shared"), read_text(made.key("renewed")));
    // After so long without a leader, nodes refuse writes until they are ready.
    CHECK(eventually(
        20s, [&] { return cluster.client(cluster.leader()).ask("SET", "k", "v") == "+OK"; }));
  }
  SECTION("by peer_tls.server_name") {
    cluster.kill(cluster.nodes());
    settings["peer_tls.server_name"] = "\"seshat-node\"";
    for (const int node : cluster.nodes()) cluster.set_settings(node, settings);
    cluster.start_all();
    CHECK(cluster.client(cluster.leader()).ask("SET", "k", "v") == "+OK");
  }
}

TEST_CASE("a node without the cluster's secret is refused, and both sides log why", "[waits]") {
  if (cannot_run()) return;
  const std::string secret = "the-secret-of-this-cluster";
  const TemporaryDir dir;
  const std::string file = (dir.path() / "secret").string();
  write_text(file, secret + "\n");
  Cluster cluster({.nodes = 3, .spares = 3, .started = false});
  for (const int node : {1, 2}) {
    cluster.set_settings(node, {{"cluster.secret", quoted(secret)}});
  }
  cluster.set_settings(3, {{"cluster.secret_file", quoted(file)}});
  cluster.start_all();
  const int leader = cluster.leader();
  CHECK(cluster.settled());
  CHECK(cluster.client(leader).ask("SET", "k", "v") == "+OK");
  cluster.set_settings(4, {{"cluster.secret", "\"some-other-secret,wrong\""}});
  check_cannot_join(cluster, 4, "both nodes need the same secret");
  CHECK(cluster.log_contains(1, "refused a node: the TLS handshake failed"));
  check_cannot_join(cluster, 5, "this node needs the secret");
  CHECK(cluster.log_contains(1, "refused a node: the other node does not speak TLS"));
  cluster.set_settings(6, {{"cluster.secret_file", quoted(file)}});
  cluster.join(6, 1);
  CHECK(cluster.has_members({1, 2, 3, 6}));
  // A member that returns without the secret is refused by all others, and refuses them.
  const int other = cluster.others(cluster.leader()).front();
  cluster.kill(other);
  cluster.set_settings(other, {{"cluster.secret", "\"\""}});
  cluster.start(other);
  CHECK(cluster.log_contains(other, "this node needs the secret"));
  CHECK(cluster.log_contains(other, "this node has neither a secret nor peer_tls"));
  CHECK(cluster.cluster_client().ask("SET", "k", "w") == "+OK");
  for (const int node : cluster.nodes()) {
    CHECK(cluster.log(node).find(secret) == std::string::npos);
    CHECK(std::ranges::count(cluster.log(node), '\n') < 40);
  }
  const std::string settings =
      cluster.client(leader == other ? 6 : leader).ask("CONFIG", "GET", "*");
  CHECK_THAT(settings, ContainsSubstring("cluster.secret_file") && !ContainsSubstring(secret));
}

}  // namespace
}  // namespace seshat::tests::tls_test
