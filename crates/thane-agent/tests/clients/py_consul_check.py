"""Does with an agent what the package py-consul 1.8.0 can do with one of Consul's.

Arguments: host and HTTP port of agent a, which has the tag rack=r1, and an address where a web server listens.
"""

import sys
import threading

import consul

host, port, site = sys.argv[1], int(sys.argv[2]), sys.argv[3]
site_host, site_port = site.split(":")[0], int(site.split(":")[1])
client = consul.Consul(host=host, port=port)
agent, health, catalog, kv = client.agent, client.health, client.catalog, client.kv


def same(found, expected):
    assert found == expected, "%r, not %r" % (found, expected)


def refused(status, call, *arguments, **options):
    try:
        found = call(*arguments, **options)
    except consul.ConsulException as error:
        assert str(error).startswith(status) and len(str(error)) > len(status) + 10, error
    else:
        raise AssertionError("%r, not %s" % (found, status))


def wait_for(found, expected):
    """Asks again as soon as the answer is another one, as a program does that waits for a service."""
    index, answer = None, None
    while answer != expected:
        index, answer = found(index)
        assert int(index) > 0, index


def payloads(answer):
    return answer[0], [event["Payload"] for event in answer[1]]


def services(answer):
    return answer[0], ids(answer[1])


def ids(entries):
    return sorted(entry["Service"]["ID"] for entry in entries)


# The agent.
same((agent.self()["Config"]["NodeName"], agent.self()["Meta"]), ("a", {"rack": "r1"}))
same([(member["Name"], member["Addr"], member["Status"]) for member in agent.members()], [("a", host, 1)])
same((agent.services(), agent.checks()), ({}, {}))
same((client.status.peers(), client.catalog.datacenters()), ([client.status.leader()], ["dc1"]))

# Services and their checks.
check = consul.Check.http("http://%s/" % site, "1s", timeout="1s", deregister="1m")
same(agent.service.register("py", "py1", address=site_host, port=site_port, tags=["a", "b"], check=check), True)
same(agent.service.register("py", "py2", port=1, check=consul.Check.tcp(site_host, site_port, "1s")), True)
same(agent.service.register("py", "py3", port=2, tags=["a"], check=consul.Check.ttl("60s")), True)
same(sorted(agent.services()), ["py1", "py2", "py3"])
same(agent.service_definition("py1")["Tags"], ["a", "b"])
passing = lambda index: services(health.service("py", passing=True, index=index, wait="5s"))
wait_for(passing, ["py1", "py2"])
same(agent.check.ttl_pass("service:py3", "fine"), True)
wait_for(passing, ["py1", "py2", "py3"])
same(agent.checks()["service:py3"]["Output"], "fine")
same(agent.check.ttl_warn("service:py3"), True)
same(agent.checks()["service:py3"]["Status"], "warning")
same(agent.check.ttl_fail("service:py3", "bad"), True)
wait_for(passing, ["py1", "py2"])
same(agent.check.register("mycheck", check=consul.Check.ttl("5s"), check_id="c1", service_id="py3"), True)
same(agent.checks()["c1"]["ServiceID"], "py3")
same(agent.check.deregister("c1"), True)

# Maintenance.
same(agent.service.maintenance("py1", True, "x"), True)
wait_for(passing, ["py2"])
same(agent.service.maintenance("py1", False), True)
same(agent.maintenance(True, "x"), True)
wait_for(passing, [])
same(agent.maintenance(False), True)
wait_for(passing, ["py1", "py2"])

# What others ask.
same(ids(health.service("py", tag="a", near="_agent", node_meta={"rack": "r1"})[1]), ["py1", "py3"])
same(ids(health.service("py", filter_expr='Service.Port == 2')[1]), ["py3"])
same(sorted(it["CheckID"] for it in health.checks("py")[1]), ["service:py1", "service:py2", "service:py3"])
same([it["CheckID"] for it in health.state("critical")[1]], ["service:py3"])
same(len(health.node("a")[1]), 4)
same({name: sorted(tags) for name, tags in catalog.services()[1].items()}, {"consul": [], "py": ["a", "b"]})
same(sorted(it["ServicePort"] for it in catalog.service("py")[1]), sorted([site_port, 1, 2]))
same([it["Node"] for it in catalog.nodes()[1]], ["a"])
same(sorted(catalog.node("a")[1]["Services"]), ["py1", "py2", "py3"])
same(catalog.node("none")[1], None)
same(catalog.register("ext", "127.0.0.9", service={"Service": "ext", "Port": 1}), True)
same([(it["Node"], it["Address"]) for it in catalog.service("ext")[1]], [("ext", "127.0.0.9")])
same(catalog.deregister("ext"), True)
same(catalog.service("ext")[1], [])

# Keys.
same(kv.put("py/a", "1", flags=3), True)
index, entry = kv.get("py/a")
same((entry["Value"], entry["Flags"]), (b"1", 3))
threading.Timer(0.1, consul.Consul(host=host, port=port).kv.put, ["py/a", "2"]).start()
same(kv.get("py/a", index=index, wait="30s")[1]["Value"], b"2")
same(kv.put("py/d/b", ""), True)
same([(it["Key"], it["Value"]) for it in kv.get("py/", recurse=True)[1]], [("py/a", b"2"), ("py/d/b", None)])
same(kv.get("py/", keys=True, separator="/")[1], ["py/a", "py/d/"])
index, entry = kv.get("py/none")
assert int(index) > 0 and entry is None, (index, entry)
same(kv.delete("py/", recurse=True), True)
same(kv.get("py/", recurse=True)[1], None)

# What takes one order for all is refused with a sentence.
refused("501", kv.put, "py/a", "2", cas=1)
refused("501", kv.put, "py/a", "2", acquire="12345678-1234-1234-1234-123456789012")
refused("501", client.session.create, "n", ttl=10)
refused("501", client.txn.put, [{"KV": {"Verb": "set", "Key": "t/a", "Value": "MQ=="}}])

# Prepared queries.
query = client.query.create("web")["ID"]
same([found["ID"] for found in client.query.list()], [query])
client.query.delete(query)
same(client.query.list(), [])

# Events and coordinates.
same(client.event.fire("e", "body")["Name"], "e")
wait_for(lambda index: payloads(client.event.list("e", index=index, wait="5s")), [b"body"])
same(client.coordinate.datacenters()[0]["Datacenter"], "dc1")
same([it["Node"] for it in client.coordinate.nodes()[1]], ["a"])

for service in ["py1", "py2", "py3"]:
    same(agent.service.deregister(service), True)
same(agent.service.deregister("unknown"), False)
same((agent.services(), health.service("py")[1]), ({}, []))
same(agent.reload(), True)
same(agent.leave(), True)
