"""How all tests in Python start a daemon. It needs only the standard library."""


def up_arguments(name, *options):
    """The default settings, with TCP and QUIC, but only on 127.0.0.1."""
    listen = "/ip4/127.0.0.1/tcp/0,/ip4/127.0.0.1/udp/0/quic-v1"
    return ["--json", "up", "--name", name, "--listen", listen, "--no-mdns", *options]
