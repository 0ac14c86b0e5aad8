"""What the usual servers and their clients expect."""

import json

import pytest
from serving_mesh import call, free_port, head_of, seen

CHAT = "/v1/chat/completions"


def test_a_server_may_take_its_port_from_a_variable_and_be_slow(lab):
    variable = ["-e", "ADDRESS=127.0.0.1:{port}"]
    told = lab.record("ada", "chat", *variable, traits=["variable", "slow", "model=llama"])
    assert "has to listen on" not in told
    lab.until_service(http=True, models=["llama"])


def test_a_server_that_takes_another_port_is_named_with_that_port(lab):
    port = free_port()
    served = lab.typed("ada", "serve", "-J", "chat", "python3", "server.py", "v1", port)
    served.until_printed(f"it listens on port {port}: ")


def test_a_service_with_several_models_needs_the_name_of_one(lab):
    lab.record("ada", "chat", traits=["model=new", "model=org/old"])
    port = lab.connect("bob")
    status, body = call(port, CHAT, '{"model": "ada/chat"}')
    assert status == 409 and "ada/chat/new, ada/chat/org/old" in body
    for name in ["org/old", "ada/chat/org/old"]:
        assert seen(port, CHAT, json.dumps({"model": name}))["body"] == '{"model": "org/old"}'


def test_a_request_may_name_its_model_in_the_query_or_by_a_response(lab):
    lab.record("ada", "chat", traits=["model=org/llama"])
    lab.record("bob", "mine", traits=["model=qwen"])
    port = lab.connect("bob")
    assert seen(port, "/v1/realtime?a=1&model=chat")["path"] == "/v1/realtime?a=1&model=org%2Fllama"
    assert call(port, "/v1/responses/resp_ada")[0] == 400
    for model in ["chat", "qwen"]:
        seen(port, "/v1/responses", json.dumps({"model": model}))
    assert seen(port, "/v1/responses/resp_ada")["owner"] == "ada"
    assert seen(port, "/v1/responses/resp_bob/cancel", "")["owner"] == "bob"


def test_the_printed_address_works_for_the_clients_of_anthropic_and_ollama(lab):
    lab.record("ada", "chat", traits=["model=llama"])
    port = lab.connect("bob")
    for path in ["/v1/messages?beta=true", "/api/chat"]:
        assert seen(port, f"/v1{path}", '{"model": "llama"}')["path"] == path


def test_the_refusal_of_an_upload_arrives_although_the_server_has_not_read_it(lab):
    lab.record("ada", "app")
    port = lab.connect("bob", "app")
    assert [call(port, "/upload", bytes(2 << 20))[0] for _ in range(10)] == [413] * 10


def test_desktop_programs_and_allowed_pages_may_call(lab):
    lab.record("ada", "chat")
    key = {"Authorization": f"Bearer {lab.json('ada', 'services', 'add-key', 'page')['key']}"}
    allows = ["--origin", "http://localhost:3000/"]
    ports = [lab.connect("ada", "chat", *allows, *it) for it in ([], ["--listen", "127.0.0.1:0"])]
    for port in ports:
        for origin in ["http://localhost:3000", "app://obsidian.md", "tauri://localhost"]:
            page = {"Origin": origin, "Sec_Fetch_Site": "cross-site"}
            asks = {
                "Access_Control_Request_Method": "POST",
                "Access_Control_Request_Headers": "authorization",
            }
            question = head_of(port, CHAT, None, "OPTIONS", **page, **asks)
            assert question.status == 204
            assert question.headers["Access-Control-Allow-Headers"] == "authorization"
            answer = head_of(port, CHAT, "{}", **page, **key)
            assert (answer.status, answer.headers["Access-Control-Allow-Origin"]) == (200, origin)
    assert call(ports[1], Origin="http://localhost:3000")[0] == 401
    status, body = call(ports[0], Origin="http://localhost:3001")
    assert status == 403 and "--origin" in body


@pytest.mark.parametrize(
    ("traits", "location"), [([], "http://lab.example:8000/home"), (["local"], "/home")]
)
def test_a_redirect_leads_to_the_address_of_the_caller(lab, traits, location):
    lab.record("ada", "app", traits=traits)
    key = lab.json("ada", "services", "add-key", "robot")["key"]
    port = lab.connect("ada", "app", "--listen", "127.0.0.1:0")
    answer = head_of(port, "/login", Host="lab.example:8000", X_Api_Key=key)
    assert (answer.status, answer.headers["Location"]) == (303, location)


def test_stop_needs_only_the_name(lab):
    lab.record("ada", "chat")
    port, models = free_port(), lab.json("bob", "connect", "-d", "--port=0")["port"]
    lab.on("bob", "connect", "-d", "chat", "--port", port).output()
    other = lab.on("bob", "connect", "-d", "chat", "--port", port, "--pass-key")
    assert other.wait() == 2 and "--stop" in other.stderr
    assert lab.on("bob", "connect", "--stop", "chat").output().endswith(f":{port} is closed\n")
    with pytest.raises(ConnectionRefusedError):
        call(port)
    assert call(models, "/v1/models")[0] == 200
    lab.on("bob", "connect", "--stop").output()
