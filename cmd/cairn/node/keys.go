package node

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/gateway"
)

// section is a part of the configuration file, as people read of it. docs/configuration.md, the example configuration and the
// errors about wrong values are made of these texts, and a test holds them against Config.
type section struct {
	header  string // as in the file: "[nfs]", "[[pool]]"; "" for what stands before all sections
	before  string // lines that the header needs before it
	meaning string
	keys    []key
}

// key is one line of a section. Its values are written as in the file.
type key struct {
	name    string
	form    string // what the value has to be, if its type does not say it all
	example string
	initial string // the default; "" if there is none, or meaning says it
	meaning string
	needed  bool // the section makes no sense without it
}

// path names a key as errors do: pool.zfs.dataset.
func (s section) path(k key) string {
	return strings.TrimPrefix(strings.Trim(s.header, "[]")+"."+k.name, ".")
}

// value is what the example shows.
func (k key) value() string {
	if k.example != "" {
		return k.example
	}
	return k.initial
}

// reference is every section with every key, in the order of the documentation.
func reference() []section {
	return append([]section{nodeKeys(), poolKeys(), zfsKeys(), lvmKeys()}, serviceKeys()...)
}

func nodeKeys() section {
	return section{keys: []key{
		{name: "data_dir", form: "an absolute path in quotes", example: `"/var/lib/cairn"`, needed: true,
			meaning: "Directory for this node's identity, keys and cluster state. Each node needs its own. Shares are not stored here."},
		{name: "name", example: `"n1"`,
			meaning: "Name of the node. `cairn cluster init` needs it. A node that joins gets its name from its token; if it is set here, too, both must match."},
		{name: "listen", form: "host:port in quotes", example: `"10.0.0.1:7450"`, initial: strconv.Quote(DefaultListen),
			meaning: "TCP address for the API, Raft and replication, always with mutual TLS 1.3. Other nodes and users must reach it."},
		{name: "gossip", form: "host:port in quotes", example: `"10.0.0.1:7451"`, initial: strconv.Quote(DefaultGossip),
			meaning: "TCP and UDP address for encrypted membership messages between nodes."},
		{name: "http", form: "host:port in quotes", example: `"10.0.0.1:7452"`, initial: strconv.Quote(DefaultHTTP),
			meaning: "HTTPS address for WebDAV, the JSON API, the console, `/metrics` and `/healthz`."},
		{name: "advertise", form: "a host in quotes", example: `"10.0.0.1"`,
			meaning: "Host by which others reach this node. Needed if `listen` is `0.0.0.0` or `[::]`; otherwise the host of `listen`."},
		{name: "seeds", form: "a list of addresses", example: `["10.0.0.2:7450", "10.0.0.3:7450"]`,
			meaning: "`listen` addresses of other nodes, asked when none of the known nodes answers, for example after all of them got new addresses."},
		{name: "zone", example: `"rack-1"`,
			meaning: "Failure domain of the node, such as a rack or a room. `--zone` chooses one for a replica."},
		{name: "labels", example: `{ rack = "r1" }`,
			meaning: "Labels of the node. Types can select pools by them."},
	}}
}

func poolKeys() section {
	return section{
		header: "[[pool]]", meaning: "A place for shares and volumes. Repeat the section for each pool of the node.",
		keys: []key{
			{name: "name", example: `"data"`, needed: true, meaning: "Name of the pool, unique on its node. It cannot be changed later."},
			{name: "driver", form: "a driver in quotes", example: `"dir"`, needed: true,
				meaning: "`dir` (a directory on any file system), `btrfs`, `zfs` or `lvm`."},
			{name: "path", form: "an absolute path in quotes", example: `"/srv/cairn"`, needed: true,
				meaning: "`dir`: the directory, which is created if only its last element is missing. `btrfs`: where the file system is mounted. Not for `zfs` and `lvm`."},
			{name: "max_size", form: "a size in quotes", example: `"500GiB"`,
				meaning: "Upper limit of what the pool offers, for `dir` and `btrfs`. Without it: the whole file system."},
			{name: "reserved_percent", form: "a whole number without quotes", example: "10", initial: "0",
				meaning: "Share of the pool, 0 to 99 percent, that is never promised to shares."},
			{name: "over_subscription_percent", initial: "100",
				meaning: "How much of the rest may be promised, 100 to 10000 percent. 200 promises every byte twice."},
		},
	}
}

func zfsKeys() section {
	return section{
		header: "[pool.zfs]", before: "[[pool]]\nname = \"tank\"\ndriver = \"zfs\"", meaning: "Settings of a pool with `driver = \"zfs\"`.",
		keys: []key{
			{name: "dataset", form: "a dataset in quotes", example: `"tank/cairn"`, needed: true,
				meaning: "Parent of all datasets that Cairn creates. Other datasets below it are left alone."},
			{name: "prefix", example: `"cairn-"`, meaning: "Prefix of the names of these datasets."},
			{name: "create", example: `{ compression = "lz4" }`, meaning: "Properties of new datasets, unless the share type sets them."},
			{name: "thick", initial: "false", meaning: "Reserve the whole size of a share, unless its type says otherwise."},
		},
	}
}

func lvmKeys() section {
	return section{
		header: "[pool.lvm]", before: "[[pool]]\nname = \"disks\"\ndriver = \"lvm\"", meaning: "Settings of a pool with `driver = \"lvm\"`.",
		keys: []key{
			{name: "volume_group", example: `"data"`, needed: true, meaning: "Volume group for the volumes. Logical volumes of others are left alone."},
			{name: "thin_pool", example: `"cairn"`, meaning: "Thin pool for the volumes. Without it they are thick volumes in the free space of the group."},
			{name: "disks", example: `["/dev/sdb"]`, meaning: "Disks of the volume group. Without it they are looked for among the disks of the machine."},
			{name: "filesystem", example: `"xfs"`, meaning: "`xfs` or `ext4`: the pool holds file shares with this file system, and needs a `thin_pool` of its own. Without it the pool holds volumes."},
		},
	}
}

// serviceKeys are the sections that a node can do without.
func serviceKeys() []section {
	kernel, own := nfs.DefaultConfig(), ganesha.DefaultConfig()
	return []section{
		{header: "[nfs]", meaning: "Serve file shares over NFS. Without this section the node does not.", keys: []key{
			{name: "server", form: `"kernel" or "ganesha"`, example: `"ganesha"`, needed: true,
				meaning: "`kernel`: the machine's NFS server, which must be running. `ganesha`: NFS-Ganesha, started and supervised by Cairn."},
			{name: "addresses", form: "a list of IP addresses", example: `["10.0.0.1"]`, meaning: "Addresses that clients mount from, the preferred one first. Without it: the host of `listen`."},
			{name: "root", initial: strconv.Quote(kernel.Root), meaning: "Directory below which clients find the exports. Use the same one on all nodes."},
			{name: "squash", initial: strconv.Quote(string(kernel.Squash)), meaning: "`no_root_squash`, `root_squash` or `all_squash`: which client users are mapped to the anonymous user."},
			{name: "interface", example: `"eth0"`, meaning: "Network interface for the service addresses of shares. Without it: the one with an address in the same network."},
			{name: "exports_file", initial: strconv.Quote(kernel.ExportsFile), meaning: "`kernel` only: exports file that Cairn owns and overwrites."},
			{name: "port", form: "a port without quotes", initial: strconv.Itoa(int(own.Port)), meaning: "`ganesha` only: port of the NFS server."},
			{name: "grace", form: "a duration in quotes", initial: strconv.Quote(own.Grace.String()), meaning: "`ganesha` only: how long clients can reclaim locks and open files after a start. New ones wait meanwhile."},
			{name: "ignore_size", initial: "false", meaning: "`ganesha` only: also serve pools that cannot enforce the size of a share. A share can then fill its pool."},
			{name: "subvolumes", initial: "false", meaning: "`ganesha` only: serve btrfs although Ganesha was built without libbtrfsutil, because its subvolumes are mounted."},
		}},
		{header: "[smb]", meaning: "Serve file shares over SMB, with a Samba that Cairn starts and supervises. Without this section the node does not.", keys: []key{
			{name: "addresses", form: "a list of IP addresses", example: `["10.0.0.1"]`, meaning: "Addresses that clients connect to, the preferred one first. Without it: the host of `listen`."},
			{name: "interface", example: `"eth0"`, meaning: "Network interface for the service addresses of shares. Without it: the one with an address in the same network."},
			{name: "port", form: "a port without quotes", initial: strconv.Itoa(int(samba.DefaultConfig().Port)), meaning: "Port of the SMB server. Most clients know no other than 445."},
			{name: "encrypt", initial: "false", meaning: "Clients with a password encrypt their files on the way, if they support SMB 3. Costs processor time."},
			{name: "ignore_size", initial: "false", meaning: "Also serve pools that cannot enforce the size of a share. A share can then fill its pool."},
		}},
		{header: "[nbd]", meaning: "Serve volumes over NBD. Without this section the node does not.", keys: []key{
			{name: "listen", form: "host:port in quotes", example: `"0.0.0.0:10809"`, needed: true, meaning: "Address for hosts with attached volumes."},
			{name: "plain", initial: "false", meaning: "Accept hosts without TLS. Anyone who can read the network can then read and take over their volumes."},
		}},
		{header: "[iscsi]", meaning: "Serve volumes over iSCSI. Without this section the node does not.", keys: []key{
			{name: "server", form: `"lio" or "tgt"`, example: `"lio"`, needed: true, meaning: "`lio`: the kernel's target. `tgt`: a `tgtd`, started and supervised by Cairn."},
			{name: "listen", form: "a list of addresses", initial: fmt.Sprintf(`["0.0.0.0:%d"]`, iscsi.Port), meaning: "IP addresses with a port, the same for all. The first one is preferred."},
			{name: "interface", example: `"eth0"`, meaning: "Network interface for the service addresses of volumes. Without it: the one with an address in the same network."},
		}},
		{header: "[https]", meaning: "How clients know the port `http`.", keys: []key{
			{name: "url", example: `"https://files.example.com"`, meaning: "Where clients are told to find shares, such as a load balancer. Without it: the address of `http`."},
			{name: "names", form: "a list of names", example: `["files.example.com"]`, meaning: "More names and IP addresses for the node's certificate. The host of `url` is always in it."},
			{name: "certificate", example: `"/etc/cairn/files.crt"`, meaning: "PEM file with a certificate of your own, shown to clients that ask for a name in it. `key` is needed, too."},
			{name: "key", example: `"/etc/cairn/files.key"`, meaning: "PEM file with the private key of `certificate`."},
			{name: "oldest_tls", example: `"1.2"`, initial: `"1.3"`, meaning: "Oldest version of TLS that clients may use. Windows 10 needs 1.2, which shows the client's certificate to everybody on the network."},
		}},
		{header: "[gateway]", meaning: "How requests for shares of other nodes are passed on.", keys: []key{
			{name: "wait", form: "a duration in quotes", initial: strconv.Quote(gateway.DefaultWait.String()), meaning: "How long a request waits while no node serves its share, at most 5 minutes. `\"0s\"` does not wait."},
		}},
		{header: "[metrics]", meaning: "Who may read `/metrics` on the port `http`.", keys: []key{
			{name: "allow", form: "a list of addresses and networks", example: `["10.0.0.5", "10.1.0.0/16"]`,
				meaning: "Clients that may read everything. Others are refused, except users of the whole cluster with their certificate. Without it everybody may read what does not name shares and volumes."},
		}},
		{header: "[replication]", meaning: "How data is sent to standbys on other nodes.", keys: []key{
			{name: "rate", form: "bytes per second in quotes", example: `"100MiB"`, meaning: "Limit for everything that this node sends, per second. Without it there is none."},
			{name: "compression", form: `"none" or "zstd"`, initial: `"none"`, meaning: "`none` or `zstd`."},
		}},
		{header: "[backup.NAME]", meaning: "A restic repository outside the cluster. NAME is what `cairn backup create --to` calls it.", keys: []key{
			{name: "repository", example: `"sftp:backup@10.0.0.9:/srv/cairn"`, needed: true, meaning: "An absolute path, `sftp:USER@HOST:/PATH` or `s3:https://HOST/BUCKET`."},
			{name: "password_file", example: `"/etc/cairn/offsite.password"`, needed: true, meaning: "File with the password of the repository. Only restic reads it."},
		}},
		{header: "[webhook.NAME]", meaning: "A URL to which this node posts events. NAME is for the log. One node is enough for all events of the cluster.", keys: []key{
			{name: "url", form: "a URL in quotes", example: `"https://hooks.example.com/cairn"`, needed: true, meaning: "Where events are posted."},
			{name: "secret_file", form: "an absolute path in quotes", example: `"/etc/cairn/webhook.secret"`, needed: true,
				meaning: "File with the secret that signs them: `whsec_` and at least 24 bytes in base64."},
			{name: "events", form: "a list of kinds", example: `["share.failover", "pool.*"]`, meaning: "Kinds of events, as `cairn events -o json` shows them. Without it: all."},
		}},
		{header: "[log]", meaning: "The log goes to stderr.", keys: []key{
			{name: "level", form: `"debug", "info", "warn" or "error"`, initial: `"info"`, meaning: "`debug`, `info`, `warn` or `error`."},
			{name: "format", form: `"text" or "json"`, initial: `"text"`, meaning: "`text` or `json`."},
			{name: "audit", form: "an absolute path in quotes", example: `"/var/log/cairn-audit.log"`,
				meaning: "File for the audit log, as JSON lines. SIGHUP opens it again after a rotation. Without it the entries are in the server's log, at level `info`."},
			{name: "traces", form: "a URL in quotes", example: `"http://collector.example:4318/v1/traces"`,
				meaning: "OpenTelemetry collector that gets a trace of each change, by OTLP over HTTP. Without it there are none."},
		}},
	}
}
