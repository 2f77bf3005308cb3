"""Asks cluster DNS random and mutated questions, and judges its answers: names.py ADDRESS PORT SEED COUNT <OBJECTS.

OBJECTS is a list of all namespaces, services and endpoint slices in JSON. What is true follows from them by
https://github.com/kubernetes/dns/blob/master/docs/specification.md, and for other names from the server at UPSTREAM, which
is here. Every answer must be one that dnspython can read. Fails if any is wrong.
"""

import collections, json, random, socket, sys, threading, time, zlib
import dns.exception, dns.flags, dns.message, dns.name, dns.query, dns.rcode, dns.rdatatype, dns.reversename, dns.rrset
from dns.rdatatype import A, AAAA, ANY, CNAME, MX, NS, PTR, SOA, SRV, TXT

AT, SEED, COUNT = (sys.argv[1], int(sys.argv[2])), int(sys.argv[3]), int(sys.argv[4])
UPSTREAM = ("10.78.0.1", 5353)
ZONE = dns.name.from_text("cluster.local")
END = time.monotonic() + 90
PATIENCE = 5  # Seconds, for an answer that must come.
LATER = 200  # One that need not come is looked for after so many other questions.
UNREADABLE = (dns.exception.DNSException, ValueError)
name_of, chance = dns.name.from_text, random.Random(SEED)


def address(ip):
    return AAAA if ":" in ip else A, ip


def records_of(objects):
    """Each name that exists, with its records as (type, text). Of SRV only port and target are specified."""
    names = collections.defaultdict(set)
    slices = collections.defaultdict(list)
    for it in objects:
        if it["kind"] == "EndpointSlice":
            slices[it["metadata"]["namespace"], it["metadata"]["labels"]["kubernetes.io/service-name"]].append(it)
        elif it["kind"] == "Namespace":
            names.update({name_of(f"{it['metadata']['name']}.{part}", ZONE): set() for part in ("svc", "pod")})

    def add(service, target, ip, ports):
        names[service].add(address(ip))
        names[target].add(address(ip))
        names[dns.reversename.from_address(ip)].add((PTR, str(target)))
        for port in ports:
            record = (SRV, f"{port['port']} {target}")
            names[service].add(record)  # Not specified, but so with CoreDNS.
            if port.get("name"):
                names[name_of(f"_{port['name']}._{port['protocol']}", service)].add(record)
                names.setdefault(name_of(f"_{port['protocol']}", service), set())

    for it in (it for it in objects if it["kind"] == "Service"):
        spec, key = it["spec"], (it["metadata"]["namespace"], it["metadata"]["name"])
        service = name_of(f"{key[1]}.{key[0]}.svc", ZONE)
        if spec["type"] == "ExternalName":
            names[service].add((CNAME, spec["externalName"] + "."))
        elif spec["clusterIP"] != "None":
            for ip in spec["clusterIPs"]:
                add(service, service, ip, spec["ports"])
        else:
            for part, endpoint in ((part, endpoint) for part in slices[key] for endpoint in part["endpoints"]):
                ip = endpoint["addresses"][0]
                if endpoint["conditions"]["ready"]:
                    add(service, name_of(endpoint.get("hostname", ip.replace(".", "-")), service), ip, part["ports"])
    names[name_of("dns-version", ZONE)].add((TXT, '"1.1.0"'))
    names[name_of("10-244-7-7.default.pod", ZONE)].add(address("10.244.7.7"))
    return dict(names)


def outside(name):
    """Every name outside has an address of its own: a cache that mixes up two is found out."""
    return {address(socket.inet_ntoa(zlib.crc32(name.canonicalize().to_wire()).to_bytes(4, "big")))}


def upstream(listener):
    while True:
        wire, asker = listener.recvfrom(4096)
        try:
            answer = dns.message.make_response(dns.message.from_wire(wire))
            for question in (question for question in answer.question if question.rdtype in (A, ANY)):
                answer.answer.append(dns.rrset.from_text(question.name, 60, "IN", *outside(question.name).pop()))
            listener.sendto(answer.to_wire(), asker)
        except UNREADABLE:
            listener.sendto(wire[:2] + b"\x80\x01" + bytes(8), asker)  # FORMERR


def truth(name, kind):
    """The code and the records of the right answer; None where the specification leaves it open."""
    if name in NAMES or name.is_subdomain(ZONE):
        labels = name.relativize(ZONE).canonicalize().labels
        if name not in NAMES:
            is_open = len(labels) < 2 or labels[-1] in (b"pod", b"dns")
            return None if is_open else (dns.rcode.NXDOMAIN, set())
        records = NAMES[name]
    elif name.is_subdomain(name_of("arpa")):
        return None
    else:
        records = outside(name)
    if kind == ANY:  # RFC 8482
        return None
    for _, target in (record for record in records if record[0] == CNAME and kind != CNAME):
        code, rest = truth(name_of(target), kind)
        return code, rest | {(name, CNAME, target)}
    return dns.rcode.NOERROR, {(name, *record) for record in records if record[0] == kind}


def question():
    labels = list(chance.choice(chance.choice(KINDS_OF_NAMES)).labels[:-1])
    at = chance.randrange(len(labels))
    match chance.randrange(10):
        case 0: del labels[at]
        case 1: labels.insert(at, chance.choice(chance.choice(KINDS_OF_NAMES[0]).labels[:-1]))
        case 2: labels[at] = chance.randbytes(chance.randint(1, 63))
        case 3: labels[at : at + 2] = [b".".join(labels[at : at + 2])]
        case 4: labels += chance.choice([[b"default", b"svc", *ZONE[:-1]], [b"example"]])  # as by a search path
    labels = [bytes(chance.choice(bytes([c]).swapcase() + bytes([c])) for c in label) for label in labels]
    kind = chance.choice([A, A, A, AAAA, SRV, SRV, PTR, TXT, CNAME, MX, NS, SOA, ANY, chance.randrange(256, 65536)])
    edns = {"use_edns": 0, "payload": chance.choice([0, 512, 1232, 4096]), "want_dnssec": chance.random() < 0.2}
    query = dns.message.make_query(dns.name.Name([*labels, b""]), kind, id=chance.randrange(65536), **chance.choice([{}, edns]))
    return query.to_wire()


def mutated(wire):
    at = chance.randrange(len(wire))
    match chance.randrange(6):
        case 0: return wire[:at]
        case 1: return wire[:at] + chance.randbytes(chance.randint(1, 40)) + wire[at:]
        case 2: return wire[:at] + bytes([0xC0, chance.randrange(len(wire)) % 256]) + wire[at + 2 :]  # a pointer
        case 3: return chance.randbytes(chance.randrange(600))
        case _: return wire[:at] + bytes([wire[at] ^ 1 << chance.randrange(8)]) + wire[at + 1 :]


def well_formed(wire):
    try:
        query = dns.message.from_wire(wire)
    except UNREADABLE:
        return None
    is_plain = not query.flags & dns.flags.QR and query.opcode() == 0 and not (query.answer or query.authority or query.additional)
    asks = [question for question in query.question if question.rdclass == 1 and not dns.rdatatype.is_metatype(question.rdtype)]
    # dnspython follows a pointer into the header, where there is no name to point to (RFC 1035, 4.1.4).
    is_plain = is_plain and all(wire[12:].startswith(question.name.to_wire()) for question in query.question)
    return query if is_plain and wire[4:6] == b"\0\1" and asks and not query.options else None


def fault_of_any(wire, reply):
    dns.message.from_wire(reply[:2] + bytes([reply[2] & 0x87]) + reply[3:])  # It reads no opcode that it does not know.
    if len(wire) < 12 or wire[2] & 0x80:
        return "an answer to what is no question"
    if reply[:2] != wire[:2] or not reply[2] & 0x80:
        return "another id, or not marked as an answer"


def fault_of(query, reply):
    answer, asked = dns.message.from_wire(reply), query.question[0]
    if len(reply) > max(512, query.payload if query.edns >= 0 else 0):
        return "larger than the asker takes"
    if query.edns > 0:  # RFC 6891, 6.1.3
        return None if answer.rcode() == dns.rcode.BADVERS else "no BADVERS for an unknown version of EDNS"
    if answer.edns != query.edns:
        return "EDNS in only one of question and answer"
    if [(q.name.labels, q.rdtype) for q in answer.question] != [(asked.name.labels, asked.rdtype)]:
        return "the question is not repeated as it was"
    if answer.flags & dns.flags.TC:
        counts["asked again by TCP"] += 1
        answer = dns.query.tcp(query, AT[0], PATIENCE, AT[1])
    if not (right := truth(asked.name, asked.rdtype)):
        return None
    counts["compared with the truth"] += 1
    text = lambda data: f"{data.port} {data.target}" if data.rdtype == SRV else data.to_text()
    records = {(found.name, found.rdtype, text(data).lower()) for found in answer.answer for data in found}
    if (answer.rcode(), records) != right:
        return f"{dns.rcode.to_text(answer.rcode())} with {len(records)} records, not {dns.rcode.to_text(right[0])} with {len(right[1])}"


def judge(wire, query, asker):
    try:
        with asker:
            asker.settimeout(PATIENCE if query else 0)
            reply = asker.recv(65535)
        counts["answers"] += 1
        fault = fault_of_any(wire, reply) or (query and fault_of(query, reply))
    except BlockingIOError:
        return
    except (OSError, EOFError, *UNREADABLE) as error:
        fault = f"no answer that can be read: {type(error).__name__}"
    if fault:
        wrong[fault].append(f"{wire.hex()} {query.question[0] if query else ''}")


NAMES = records_of(json.load(sys.stdin)["items"])
KINDS_OF_NAMES = [
    list(NAMES),
    [name for name, records in NAMES.items() if len(records) > 3 or CNAME in dict(records)],  # Few, but the hard ones.
    [name_of(f"host-{i}.example") for i in range(100)],
]
counts, wrong, waiting = collections.Counter(), collections.defaultdict(list), collections.deque()
listener = socket.socket(type=socket.SOCK_DGRAM)
listener.bind(UPSTREAM)
threading.Thread(target=upstream, args=[listener], daemon=True).start()
while counts["questions"] < COUNT and time.monotonic() < END:
    counts["questions"] += 1
    wire = chance.choice([bytes, mutated])(question())
    query, asker = well_formed(wire), socket.socket(type=socket.SOCK_DGRAM)
    asker.sendto(wire, AT)
    if query:
        judge(wire, query, asker)
    else:
        waiting.append((wire, None, asker))
    if len(waiting) > LATER:
        judge(*waiting.popleft())
for late in waiting:
    judge(*late)
print(f"seed {SEED}:", *(f"{count} {what}," for what, count in counts.items()), sum(map(len, wrong.values())), "wrong")
for fault, cases in wrong.items():
    print(f"  {len(cases)} times {fault}, such as", *sorted(cases, key=len)[:3], sep="\n    ")
sys.exit(1 if wrong else 0)
