package node

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn/console"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/gateway"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
)

// section documents one section of the configuration file. docs/configuration.md, the example
// configuration and the errors about invalid values are generated from these texts. A test checks
// them against Config.
type section struct {
	header      string // TOML header, such as "[nfs]" or "[[pool]]"; "" for the top-level keys
	preamble    string // lines that must precede the header in the file
	description string
	keys        []key
}

// key documents one configuration key. Its values are in TOML syntax.
type key struct {
	name         string
	format       string // expected format of the value, if the Go type is not specific enough
	example      string
	defaultValue string // default in TOML syntax; "" if there is none or the description explains it
	description  string
	required     bool // the key must be set if its section is present
}

// dottedKeyName returns the dotted name of a key, as used in errors: pool.zfs.dataset.
func (s section) dottedKeyName(k key) string {
	return strings.TrimPrefix(strings.Trim(s.header, "[]")+"."+k.name, ".")
}

// exampleValue returns the key's example, or its default if it has no example.
func (k key) exampleValue() string {
	if k.example != "" {
		return k.example
	}
	return k.defaultValue
}

// documentedSections returns all sections and their keys, in the order of the documentation.
func documentedSections() []section {
	return append([]section{topLevelKeyDocs(), poolKeyDocs(), zfsKeyDocs(), lvmKeyDocs()}, optionalSectionDocs()...)
}

func topLevelKeyDocs() section {
	return section{keys: []key{
		{name: "data_dir", format: "an absolute path in quotes", example: `"/var/lib/cairn"`, required: true,
			description: "Directory for this node's identity, keys and cluster state. Each node needs its own. Shares are not stored here."},
		{name: "name", example: `"n1"`,
			description: "Name of the node. `cairn cluster init` and `cairn node join` use the name in the token, or else the host name, if it is not set. It cannot be changed later."},
		{name: "listen", format: "host:port in quotes", example: `"10.0.0.1:7450"`, defaultValue: strconv.Quote(DefaultListen),
			description: "TCP address for the API, Raft and replication, always with mutual TLS 1.3. Other nodes and users must reach it."},
		{name: "gossip", format: "host:port in quotes", example: `"10.0.0.1:7451"`, defaultValue: strconv.Quote(DefaultGossip),
			description: "TCP and UDP address for encrypted membership messages between nodes."},
		{name: "http", format: "host:port in quotes", example: `"10.0.0.1:7452"`, defaultValue: strconv.Quote(DefaultHTTP),
			description: "HTTPS address for WebDAV, the JSON API, the console, `/metrics` and `/healthz`."},
		{name: "advertise", format: "a host in quotes", example: `"10.0.0.1"`,
			description: "Host that other machines use to reach this node. Required if `listen` is `0.0.0.0` or `[::]`. Default: the host of `listen`."},
		{name: "seeds", format: "a list of addresses", example: `["10.0.0.2:7450", "10.0.0.3:7450"]`,
			description: "`listen` addresses of other nodes to contact when no known node responds, for example after all of them got new addresses."},
		{name: "zone", example: `"rack-1"`,
			description: "Failure domain of the node, such as a rack or a room. `--zone` chooses one for a replica."},
		{name: "unlock_command", format: "a shell command in quotes", example: `"clevis decrypt < /etc/cairn/unlock.jwe"`,
			description: "Shell command that prints the secret which opens the data directory after `cairn cluster lock`: always the same 16 to 4096 bytes, within 20 s."},
		{name: "first_pool", format: "an absolute path in quotes", example: `"/srv/cairn-pool"`,
			description: "Directory of the pool `data`, which a new node adds as `cairn pool add` would. `cairn pool remove` removes it for good."},
		{name: "first_protocols", example: `["nbd"]`,
			description: "Protocols that the first node enables for a new cluster, as `cairn protocol enable` would. A node that joins serves them only if the cluster does."},
		{name: "labels", example: `{ rack = "r1" }`,
			description: "Labels of the node. Types can select pools by them."},
	}}
}

func poolKeyDocs() section {
	return section{
		header: "[[pool]]", description: "Storage for shares and volumes. Repeat the section for each pool of the node.",
		keys: []key{
			{name: "name", example: `"data"`, required: true, description: "Name of the pool, unique on its node. It cannot be changed later."},
			{name: "driver", format: "a driver in quotes", example: `"dir"`, required: true,
				description: "`dir` (a directory on any file system), `btrfs`, `zfs` or `lvm`."},
			{name: "path", format: "an absolute path in quotes", example: `"/srv/cairn-pool"`, required: true,
				description: "`dir`: the directory, which is created if only its last element is missing. `btrfs`: where the file system is mounted. Not for `zfs` and `lvm`."},
			{name: "max_size", format: "a size in quotes", example: `"500GiB"`,
				description: "Maximum capacity of a `dir` or `btrfs` pool. Default: the whole file system."},
			{name: "direct_writes", defaultValue: "false",
				description: "Set it for a `dir` pool if programs on the node write into it. Snapshots are then full copies, which such writes cannot change."},
			{name: "reserved_percent", format: "a whole number without quotes", example: "10", defaultValue: "0",
				description: "Percentage of the pool, 0 to 99, that is never allocated to shares."},
			{name: "over_subscription_percent", defaultValue: "100",
				description: "How much of the remaining capacity may be allocated, 100 to 10000 percent. 200 allows twice the capacity."},
		},
	}
}

func zfsKeyDocs() section {
	return section{
		header: "[pool.zfs]", preamble: "[[pool]]\nname = \"tank\"\ndriver = \"zfs\"", description: "Settings of a pool with `driver = \"zfs\"`.",
		keys: []key{
			{name: "dataset", format: "a dataset in quotes", example: `"tank/cairn"`, required: true,
				description: "Parent of all datasets that Cairn creates. Other datasets below it are left alone."},
			{name: "prefix", example: `"cairn-"`, description: "Prefix of the names of these datasets."},
			{name: "create", example: `{ compression = "lz4" }`, description: "Properties of new datasets, unless the share type sets them."},
			{name: "thick", defaultValue: "false", description: "Reserve the full size of a share, unless its type overrides this."},
		},
	}
}

func lvmKeyDocs() section {
	return section{
		header: "[pool.lvm]", preamble: "[[pool]]\nname = \"disks\"\ndriver = \"lvm\"", description: "Settings of a pool with `driver = \"lvm\"`.",
		keys: []key{
			{name: "volume_group", example: `"data"`, required: true, description: "Volume group for the volumes. Cairn does not touch other logical volumes in it."},
			{name: "thin_pool", example: `"cairn"`, description: "Thin pool for the volumes. Without it, Cairn creates thick volumes in the free space of the group."},
			{name: "disks", example: `["/dev/sdb"]`, description: "Disks of the volume group. Without it, Cairn scans the disks of the machine."},
			{name: "filesystem", example: `"xfs"`, description: "`xfs` or `ext4`: the pool holds file shares with this file system, and needs a `thin_pool` of its own. Without it the pool holds volumes."},
		},
	}
}

// optionalSectionDocs returns the documentation of the optional sections.
func optionalSectionDocs() []section {
	kernel, ganeshaDefaults := nfs.DefaultConfig(), ganesha.DefaultConfig()
	return []section{
		{header: "[nfs]", description: "Serve file shares over NFS. NFS is disabled without this section.", keys: []key{
			{name: "server", format: `"kernel" or "ganesha"`, example: `"ganesha"`, required: true,
				description: "`kernel`: the machine's NFS server, which must be running. `ganesha`: NFS-Ganesha, started and supervised by Cairn."},
			{name: "addresses", format: "a list of IP addresses", example: `["10.0.0.1"]`, description: "Addresses that clients mount from, the preferred one first. Default: the host of `listen`."},
			{name: "root", defaultValue: strconv.Quote(kernel.Root), description: "Directory below which clients find the exports. Use the same one on all nodes."},
			{name: "squash", defaultValue: strconv.Quote(string(kernel.Squash)), description: "`no_root_squash`, `root_squash` or `all_squash`: which client users are mapped to the anonymous user."},
			{name: "interface", example: `"eth0"`, description: "Network interface for the service addresses of shares. Default: the one with an address in the same network."},
			{name: "exports_file", defaultValue: strconv.Quote(kernel.ExportsFile), description: "`kernel` only: exports file that Cairn owns and overwrites."},
			{name: "port", format: "a port without quotes", defaultValue: strconv.Itoa(int(ganeshaDefaults.Port)), description: "`ganesha` only: port of the NFS server."},
			{name: "grace", format: "a duration in quotes", defaultValue: strconv.Quote(ganeshaDefaults.Grace.String()), description: "`ganesha` only: how long clients can reclaim locks and open files after a start. New locks and opens wait meanwhile."},
			{name: "ignore_size", defaultValue: "false", description: "`ganesha` only: also serve pools that cannot enforce the size of a share. A share can then fill its pool."},
			{name: "subvolumes", defaultValue: "false", description: "`ganesha` only: serve btrfs although Ganesha was built without libbtrfsutil, because its subvolumes are mounted."},
			{name: "max_version", format: `"4.1" or "4.2"`, example: `"4.1"`, description: "Highest version of NFS that Ganesha offers from its next start. Default: 4.2, but in a new cluster 4.1 if Ganesha is older than 6.2."},
		}},
		{header: "[smb]", description: "Serve file shares over SMB, with a Samba server that Cairn starts and supervises. SMB is disabled without this section.", keys: []key{
			{name: "addresses", format: "a list of IP addresses", example: `["10.0.0.1"]`, description: "Addresses that clients connect to, the preferred one first. Default: the host of `listen`."},
			{name: "interface", example: `"eth0"`, description: "Network interface for the service addresses of shares. Default: the one with an address in the same network."},
			{name: "port", format: "a port without quotes", defaultValue: strconv.Itoa(int(samba.DefaultConfig().Port)), description: "Port of the SMB server. Most clients support only 445."},
			{name: "encrypt", defaultValue: "false", description: "Encrypt the traffic of clients that log in with a password and support SMB 3. Costs CPU time."},
			{name: "ignore_size", defaultValue: "false", description: "Also serve pools that cannot enforce the size of a share. A share can then fill its pool."},
		}},
		{header: "[smb.domain]", description: "Join the node's Samba to an Active Directory domain, so that shares without a share network can have `domain` rules. Give every node the same domain.", keys: []key{
			{name: "name", required: true, example: `"corp.example.com"`, description: "DNS name of the domain."},
			{name: "computer", required: true, example: `"files1"`, description: "Name of this node's machine account, with at most 15 characters. An existing account is taken over, so no other computer may use the name, not even the machine's own winbind or SSSD."},
			{name: "user", required: true, example: `"joiner"`, description: "Account that may create and delete the machine account."},
			{name: "password_file", required: true, example: `"/etc/cairn/domain.password"`, description: "File with the password of `user`. It is needed only to join and to leave, and is read at each attempt."},
			{name: "ou", example: `"OU=Servers,DC=corp,DC=example,DC=com"`, description: "Container of the machine account. Default: that of the domain's computers."},
			{name: "servers", example: `["dc1.corp.example.com"]`, description: "Domain controllers. Default: those in DNS."},
			{name: "dns", format: "a list of IP addresses", example: `["10.0.0.2"]`, description: "Name servers that know the domain. Default: those in `/etc/resolv.conf`."},
			{name: "leave", defaultValue: "false", description: "Delete the machine account, and serve without the domain."},
		}},
		{header: "[share_servers]", description: "Run share servers, which serve the shares of a share network at addresses inside it. They use the settings of `[nfs]` and `[smb]`, and always the standard ports.", keys: []key{
			{name: "max_shares_per_share_server", example: "50", defaultValue: "0", description: "Number of shares after which a share network gets another server. 0 is no limit."},
			{name: "max_share_server_size", format: "a size in quotes", example: `"10TiB"`, description: "Total size of shares after which a share network gets another server. Default: no limit."},
			{name: "unused_delay", format: "a duration in quotes", defaultValue: strconv.Quote(defaultUnusedDelay), description: "How long a server without shares is kept."},
			{name: "nfs_server", format: `"kernel" or "ganesha"`, defaultValue: strconv.Quote(NFSGanesha), description: "NFS server of each share server. With `kernel`, open files survive a failover on ZFS, but there is no Kerberos. Use the same one on all nodes."},
			{name: "allow_shared_file_systems", defaultValue: "false", description: "`ganesha` only: also serve NFS from `dir` and `btrfs` pools. A client that forges file handles can then reach the files of other projects in the pool."},
		}},
		{header: "[[share_servers.networks]]", description: "A physical network that this node is connected to. It has VXLAN segments if `vxlan_peers` or `vxlan_group` is set, and otherwise a flat segment and VLANs.", keys: []key{
			{name: "name", example: `"tenants"`, required: true, description: "Name of the network in segment ranges. It must mean the same network on every node."},
			{name: "device", example: `"eth1"`, required: true, description: "A bridge or interface. If it is on the network of `listen`, it has no flat segment. With VXLAN, the interface that reaches the peers."},
			{name: "vxlan_peers", format: "a list of IP addresses", example: `["10.1.0.1", "10.1.0.2"]`, description: "VXLAN endpoints that receive broadcasts: all nodes, and the hosts of the clients. The list may include this node."},
			{name: "vxlan_group", example: `"239.1.1.1"`, description: "Multicast group that receives broadcasts, instead of `vxlan_peers`."},
			{name: "vxlan_port", format: "a port without quotes", defaultValue: strconv.Itoa(sandbox.DefaultVXLANPort), description: "UDP port of VXLAN. Each network needs its own. VXLAN has no authentication, so tenants must not reach this port."},
		}},
		{header: "[nbd]", description: "Serve volumes over NBD. NBD is disabled without this section.", keys: []key{
			{name: "listen", format: "host:port in quotes", example: `"0.0.0.0:10809"`, required: true, description: "Address that hosts connect to for their attached volumes."},
			{name: "plain", defaultValue: "false", description: "Accept hosts without TLS. Anyone who can read the network can then read and take over their volumes."},
			{name: "interface", example: `"eth0"`, description: "Network interface for the service addresses of synchronous volumes. Default: the one with an address in the same network."},
		}},
		{header: "[nvme]", description: "Serve volumes over NVMe/TCP. NVMe is disabled without this section.", keys: []key{
			{name: "listen", format: "host:port in quotes", example: `"0.0.0.0:4420"`, required: true, description: "Address that hosts connect to. They must get an IP address, and not a name."},
			{name: "plain", defaultValue: "false", description: "Admit hosts that cannot authenticate, by their NQN and address. Anyone who can use both can then read and write their volumes."},
		}},
		{header: "[iscsi]", description: "Serve volumes over iSCSI. iSCSI is disabled without this section.", keys: []key{
			{name: "server", format: `"lio" or "tgt"`, example: `"lio"`, required: true, description: "`lio`: the kernel's target. `tgt`: a `tgtd`, started and supervised by Cairn."},
			{name: "listen", format: "a list of addresses", defaultValue: fmt.Sprintf(`["0.0.0.0:%d"]`, iscsi.Port), description: "IP addresses with a port. All must use the same port. The first address is preferred."},
			{name: "interface", example: `"eth0"`, description: "Network interface for the service addresses of volumes. Default: the one with an address in the same network."},
		}},
		{header: "[iser]", description: "Serve volumes over iSER, with the kernel's target. iSER is disabled without this section.", keys: []key{
			{name: "listen", format: "a list of addresses", defaultValue: fmt.Sprintf(`["0.0.0.0:%d"]`, iserPort), description: "IP addresses of RDMA adapters, with one port that is not that of iSCSI. A wildcard stands for the first address of each adapter."},
		}},
		{header: "[fc]", description: "Serve volumes over Fibre Channel, with the kernel's target. Fibre Channel is disabled without this section.", keys: []key{
			{name: "ports", format: "a list of port names", example: `["21:00:00:24:ff:31:4c:48"]`, description: "The ports (WWPNs) that become targets. Those of other machines are ignored. Default: all that can."},
		}},
		{header: "[https]", description: "Public URL, certificate and TLS version of the `http` port.", keys: []key{
			{name: "url", example: `"https://files.example.com"`, description: "Base URL of shares that is published to clients, such as that of a load balancer. Default: the address of `http`."},
			{name: "names", format: "a list of names", example: `["files.example.com"]`, description: "Additional names and IP addresses for the node's certificate. The host of `url` is always included."},
			{name: "certificate", example: `"/etc/cairn/files.crt"`, description: "PEM file with your own certificate, presented to clients that request one of its names. Requires `key`."},
			{name: "key", example: `"/etc/cairn/files.key"`, description: "PEM file with the private key of `certificate`."},
			{name: "oldest_tls", example: `"1.2"`, defaultValue: `"1.3"`, description: "Oldest TLS version that clients may use. Windows 10 needs 1.2, which sends the client's certificate unencrypted."},
		}},
		{header: "[oidc]", description: "Let users log in to the console at an OpenID Connect provider. Use the same settings on every node.", keys: []key{
			{name: "issuer", required: true, example: `"https://sso.example.com/realms/staff"`, description: "Issuer URL, exactly as the provider's discovery document has it."},
			{name: "client_id", required: true, example: `"cairn"`, description: "ID of the client at the provider. Its redirect URI is `https://NODE:PORT/console/`."},
			{name: "client_secret_file", example: `"/etc/cairn/oidc.secret"`, description: "File with the client's secret. A public client has none."},
			{name: "ca", example: `"/etc/cairn/oidc-ca.pem"`, description: "PEM file with the CAs of the provider's certificate. Without it, the system's CAs apply."},
			{name: "name", defaultValue: strconv.Quote(console.DefaultProviderName), description: "Name of the provider on the login button."},
			{name: "scopes", example: `["profile", "groups"]`, description: "Scopes to request besides `openid`. Default: `profile` and `groups`, if the provider supports them."},
			{name: "username_claim", defaultValue: strconv.Quote(console.DefaultUsernameClaim), description: "Claim with the user's name. If the provider omits it, `sub` is used."},
			{name: "groups_claim", defaultValue: strconv.Quote(console.DefaultGroupsClaim), description: "Claim with the user's groups."},
		}},
		{header: "[[oidc.roles]]", description: "A role for the members of one of the provider's groups. Repeat the section for each group and project.", keys: []key{
			{name: "group", required: true, example: `"shop-team"`, description: "The group, exactly as the claim has it."},
			{name: "role", required: true, format: `"admin", "operator", "member" or "reader"`, example: `"reader"`, description: "`admin` and `operator` apply to all projects, and `member` needs a project."},
			{name: "project", example: `"shop"`, description: "Project in which the role applies. Default: all projects."},
		}},
		{header: "[openstack]", description: "Serve the REST APIs of OpenStack's Keystone, Manila and Cinder on the `http` port. They are disabled without this section.", keys: []key{
			{name: "region", defaultValue: strconv.Quote(DefaultRegion), description: "Region of the endpoints in the catalog, also of Glance, Nova and Neutron in an existing Keystone. Cairn's URLs start with `https.url`, or else name the host that the client addressed."},
		}},
		{header: "[openstack.keystone]", description: "Accept the tokens of an existing Keystone, instead of serving the Identity API. Each project has the name of its ID in Keystone.", keys: []key{
			{name: "url", required: true, example: `"https://keystone.example.com:5000/v3"`, description: "URL of Keystone."},
			{name: "ca", example: `"/etc/cairn/keystone-ca.pem"`, description: "PEM file with the CAs of Keystone's, Nova's and Neutron's certificates. Without it, the system's CAs apply."},
			{name: "username", required: true, example: `"cairn"`, description: "Keystone user that validates tokens. It needs the role `service` or `admin` in `project`, and `admin` for Neutron's ports."},
			{name: "password_file", required: true, example: `"/etc/cairn/keystone.password"`, description: "File with the password of `username`."},
			{name: "project", defaultValue: `"service"`, description: "Name of the project of `username`."},
			{name: "domain", defaultValue: `"Default"`, description: "Name of the domain of `username` and `project`."},
			{name: "user", required: true, example: `"openstack"`, description: "Cairn user whose rights the calls have, narrowed to each token's project and role. Create it with `cairn user add NAME --admin`."},
			{name: "admin_roles", defaultValue: `["admin"]`, description: "Keystone roles that make an administrator of the cluster."},
			{name: "member_roles", defaultValue: `["member", "_member_"]`, description: "Keystone roles that make a member of the token's project."},
			{name: "reader_roles", defaultValue: `["reader"]`, description: "Keystone roles that make a reader of the token's project."},
		}},
		{header: "[openstack.glance]", description: "The image service that volumes are created from and uploaded to. The node needs `qemu-img`. With `[openstack.keystone]`, this section is optional.", keys: []key{
			{name: "url", example: `"https://glance.example.com:9292"`, description: "URL of Glance. It is required without `[openstack.keystone]`, whose catalog is the default."},
			{name: "ca", example: `"/etc/cairn/glance-ca.pem"`, description: "PEM file with the CAs of Glance's certificate. Without it, those of Keystone apply."},
			{name: "dir", defaultValue: strconv.Quote(defaultImageDir), description: "Directory for the temporary copies of images. A copy fails when less than 1 GiB is free there."},
		}},
		{header: "[gateway]", description: "Forwarding of requests for shares on other nodes.", keys: []key{
			{name: "wait", format: "a duration in quotes", defaultValue: strconv.Quote(gateway.DefaultWait.String()), description: "How long a request waits while no node serves its share, at most 5 minutes. `\"0s\"` does not wait."},
		}},
		{header: "[metrics]", description: "Access to `/metrics` on the `http` port.", keys: []key{
			{name: "allow", format: "a list of addresses and networks", example: `["10.0.0.5", "10.1.0.0/16"]`,
				description: "Clients that may read all metrics. Others are rejected, except cluster-wide users who present their certificate. Without it, any client may read the metrics that name no shares or volumes."},
		}},
		{header: "[replication]", description: "How data is sent to standbys on other nodes.", keys: []key{
			{name: "rate", format: "bytes per second in quotes", example: `"100MiB"`, description: "Limit in bytes per second for all data that this node sends. Default: no limit."},
			{name: "compression", format: `"none" or "zstd"`, defaultValue: `"none"`, description: "`none` or `zstd`."},
		}},
		{header: "[scrub]", description: "Comparison and repair of the replicas of synchronous volumes.", keys: []key{
			{name: "schedule", format: "a schedule in quotes", defaultValue: strconv.Quote(defaultScrubSchedule),
				description: "When this node starts to scrub the volumes whose primary it has: an interval such as `1d` or `1mo`, a cron expression, or `off`."},
			{name: "rate", format: "bytes per second in quotes", example: strconv.Quote(defaultScrubRate),
				description: "Limit in bytes per second for all that scrubs read on this node, at least 1 MiB. Without it, they read 32 MiB/s plus what they need to end within their period."},
		}},
		{header: "[backup.NAME]", description: "A restic repository outside the cluster. NAME is the value for `cairn backup create --to`.", keys: []key{
			{name: "repository", example: `"sftp:backup@10.0.0.9:/srv/cairn"`, required: true, description: "An absolute path, `sftp:USER@HOST:/PATH` or `s3:https://HOST/BUCKET`."},
			{name: "password_file", example: `"/etc/cairn/offsite.password"`, required: true, description: "File with the password of the repository. Only restic reads it."},
			{name: "members", defaultValue: "false", description: "Let members create, list, restore and delete the backups of their projects in this repository. Set it for one repository, on every node."},
		}},
		{header: "[webhook.NAME]", description: "A URL to which this node posts events. NAME identifies it in the log. One node is enough for all events of the cluster.", keys: []key{
			{name: "url", format: "a URL in quotes", example: `"https://hooks.example.com/cairn"`, required: true, description: "URL that receives the events."},
			{name: "secret_file", format: "an absolute path in quotes", example: `"/etc/cairn/webhook.secret"`, required: true,
				description: "File with the secret for signing events: `whsec_` and at least 24 bytes in base64."},
			{name: "events", format: "a list of kinds", example: `["share.failover", "pool.*"]`, description: "Kinds of events to post, as `cairn events -o json` shows them, and `health.changed`. Default: all."},
		}},
		{header: "[log]", description: "The log goes to stderr.", keys: []key{
			{name: "level", format: `"debug", "info", "warn" or "error"`, defaultValue: `"info"`, description: "`debug`, `info`, `warn` or `error`."},
			{name: "format", format: `"text" or "json"`, defaultValue: `"text"`, description: "`text` or `json`."},
			{name: "audit", format: "an absolute path in quotes", example: `"/var/log/cairn-audit.log"`,
				description: "File for the audit log, as JSON lines. SIGHUP reopens it after a rotation. Without it, the entries go to the server's log at level `info`."},
			{name: "traces", format: "a URL in quotes", example: `"http://collector.example:4318/v1/traces"`,
				description: "OpenTelemetry collector that receives a trace of each change, by OTLP over HTTP. Without it, tracing is off."},
		}},
	}
}
