"""How all tests in Python start a daemon. It needs only the standard library."""


def up_arguments(name, *options, port=0):
    """The default settings, with TCP and QUIC, but only on 127.0.0.1."""
    listen = f"/ip4/127.0.0.1/tcp/{port},/ip4/127.0.0.1/udp/0/quic-v1"
    return ["--json", "up", "--name", name, "--listen", listen, "--no-mdns", *options]
