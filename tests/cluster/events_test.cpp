// The event streams of real nodes, as a browser reads them (GET /events).
#include <memory>
#include <string>
#include <string_view>

#include "certificates.hpp"
#include "harness.hpp"
#include "http.hpp"
#include "json.hpp"

namespace seshat::tests::events_test {
namespace {

// Reads events one by one.
class Stream {
 public:
  explicit Stream(Port port, const std::string& query = "") : client_(port, 20s) {
    client_.send_raw("GET /events" + query + " HTTP/1.0\r\nHost: localhost\r\n\r\n");
  }

  // Throws ConnectionError at the end of the stream.
  [[nodiscard]] Json next() {
    constexpr std::string_view kBegin = "data: ";
    for (;;) {
      for (std::size_t end = 0; (end = text_.find('\n')) == std::string::npos;) {
        const std::string bytes = client_.receive_bytes();
        text_ += bytes;
        received_ += bytes;
      }
      const std::string line = text_.substr(0, text_.find('\n'));
      text_.erase(0, line.size() + 1);
      if (line.starts_with(kBegin)) return parse_json(line.substr(kBegin.size()));
    }
  }
  // Skips events until the data group (or the node) reports one of this kind. Bounded by time.
  [[nodiscard]] Json next(const std::string& kind) {
    const auto began = SteadyClock::now();
    while (since(began) < 30s) {
      const Json event = next();
      const auto group = event.fields.find("group");
      const bool is_data = group == event.fields.end() || group->second.text == "1";
      if (is_data && event["kind"].text == kind) return event;
    }
    throw ConnectionError("no event of the kind " + kind);
  }
  [[nodiscard]] bool has_sent(std::string_view text) const {
    return received_.find(text) != std::string::npos;
  }

 private:
  Client client_;
  std::string text_;      // not read yet
  std::string received_;  // everything so far
};

std::string quoted(const std::string& text) { return '"' + text + '"'; }

}  // namespace

TEST_CASE("the streams of all nodes show how a leader is replaced") {
  HttpNodes nodes;
  Cluster& cluster = nodes.cluster;
  REQUIRE(cluster.settled());
  const int old = cluster.leader();
  for (const int node : cluster.nodes()) {
    Stream stream(nodes.port(node));
    const Json members = stream.next("cluster")["nodes"];
    REQUIRE(members.elements.size() == 3);
    for (const int other : cluster.nodes()) {
      const Json& member = members[static_cast<std::size_t>(other - 1)];
      CHECK(member["node"].text == std::to_string(other));
      CHECK(member["http"].text == "127.0.0.1:" + std::to_string(nodes.port(other)));
      CHECK(member["client"].text == cluster.client_addr(other));
    }
    const Json state = stream.next("state");
    CHECK(state["node"].text == std::to_string(node));
    CHECK(state["role"].text == (node == old ? "leader" : "follower"));
    CHECK(state["leader"].text == std::to_string(old));
  }
  std::map<int, std::unique_ptr<Stream>> streams;
  for (const int node : cluster.others(old)) {
    streams[node] = std::make_unique<Stream>(nodes.port(node));
    (void)streams[node]->next("state");
  }
  cluster.kill(old);
  const int leader = cluster.leader_after(old);
  const int follower = cluster.others(leader).front() == old ? cluster.others(leader).back()
                                                             : cluster.others(leader).front();
  const Json won = streams[leader]->next("leader");
  CHECK(std::stoull(won["term"].text) > 1);
  CHECK(eventually(1s, [&] {
    return streams[follower]->next("follower")["leader"].text == std::to_string(leader);
  }));
}

TEST_CASE("a stream has events of writes, but no keys or values") {
  HttpNodes nodes;
  const int leader = nodes.cluster.leader();
  Stream stream(nodes.port(leader));
  (void)stream.next("state");
  Client client = nodes.cluster.client(leader);
  for (int i = 0; i < 10; ++i) CHECK(client.ask("SET", "secret-key", "secret-value") == "+OK");
  Json figures;
  REQUIRE(eventually(20s, [&] {
    figures = stream.next("figures");
    return figures["writes"].text != "0";
  }));
  CHECK(figures.fields.contains("p99"));
  CHECK(stream.has_sent("\"kind\":\"appended\""));
  CHECK_FALSE(stream.has_sent("secret"));
}

TEST_CASE("a stream tells MOVED from errors, and leaves out the requests of tools") {
  HttpNodes nodes;
  REQUIRE(nodes.cluster.settled());
  const int follower = nodes.cluster.followers().front();
  Stream stream(nodes.port(follower));
  (void)stream.next("state");
  REQUIRE(nodes.cluster.admin(follower, {"members"}).done());
  CHECK(nodes.cluster.client(follower).ask("SET", "k", "v").starts_with("-MOVED"));
  CHECK(eventually(20s, [&] { return stream.next("request")["text"].text == "set"; }));
  CHECK(stream.next("reply")["text"].text == "MOVED");
  CHECK_FALSE(stream.has_sent("seshat.members"));
}

TEST_CASE("a token of one node opens the streams of the others") {
  const HttpNodes nodes({{"client.requirepass", quoted("s3cret")}});
  REQUIRE(nodes.answers(1, "/live", 200));
  REQUIRE(nodes.answers(2, "/live", 200));
  CHECK(nodes.ask(1, "/").status == 401);
  CHECK(nodes.ask(1, "/token").status == 401);
  const HttpResponse answer =
      nodes.ask(1, "/token", "Authorization: Basic ZGVmYXVsdDpzM2NyZXQ=\r\n");  // default:s3cret
  REQUIRE(answer.status == 200);
  const std::string token = parse_json(answer.body)["token"].text;
  CHECK(nodes.ask(2, "/events?token=" + token + "0").status == 401);
  CHECK(nodes.ask(2, "/events").status == 401);
  Stream stream(nodes.port(2), "?token=" + token);
  CHECK(stream.next("state")["node"].text == "2");
}

TEST_CASE("a stream with TLS outlives SIGHUP, but not its certificate") {
  if (skips(Certificates::why_not())) return;
  const TemporaryDir dir;
  const Certificates made(dir.path());
  made.authority("ca");
  made.certificate("node", {});
  made.certificate("client", {});
  const ReservedPort port;
  const std::string addr = "127.0.0.1:" + std::to_string(port.number());
  Cluster cluster({.nodes = 1,
                   .settings = {{"admin.http_addr", quoted(addr)},
                                {"admin.tls", "true"},
                                {"client.tls_cert_file", quoted(made.certificate("node"))},
                                {"client.tls_key_file", quoted(made.key("node"))},
                                {"client.tls_ca_file", quoted(made.certificate("ca"))}}});
  REQUIRE(cluster.leader() == 1);
  const std::string request = "printf 'GET /events HTTP/1.0\\r\\nHost: localhost\\r\\n\\r\\n' | ";
  const std::string connect = "exec openssl s_client -quiet -verify_return_error -connect " + addr +
                              " -CAfile " + made.certificate("ca");
  const std::string with_certificate =
      " -cert " + made.certificate("client") + " -key " + made.key("client");
  const auto begin = [&](const std::string& options, const std::string& output) {
    return std::make_unique<Process>(Arguments{"sh", "-c", request + connect + options},
                                     dir.path() / output);
  };
  const auto figures = [&](const std::string& output) {
    const std::string text = read_text(dir.path() / output);
    return text.substr(0, text.rfind('\n') + 1).find("\"kind\":\"figures\"") != std::string::npos;
  };
  const auto stream = begin(with_certificate, "first");
  REQUIRE(eventually(20s, [&] { return figures("first"); }));
  const auto stranger = begin("", "stranger");
  REQUIRE(stranger->wait(20s));
  CHECK_THAT(read_text(dir.path() / "stranger"), ContainsSubstring("needs a client certificate"));

  REQUIRE(cluster.reload(1));
  write_text(dir.path() / "first", "");
  CHECK(eventually(20s, [&] { return figures("first"); }));
  made.certificate("node", {});
  REQUIRE(cluster.reload(1));
  CHECK(stream->wait(20s));
  const auto next = begin(with_certificate, "next");
  CHECK(eventually(20s, [&] { return figures("next"); }));
}

}  // namespace seshat::tests::events_test
