package samba

import (
	"bytes"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/record"
)

// Config configures an Exporter.
type Config struct {
	// Binary is the smbd program. It is looked up in PATH unless it contains a slash.
	Binary string
	// RunDir is the parent of smbd's runtime directory. Its path must be short, because that
	// directory holds sockets. StateDir holds a link to the runtime directory, so that the next
	// process can remove it.
	StateDir, RunDir string
	// ServiceAddresses are the addresses at which clients reach this node, with the preferred one
	// first. Samba listens on all addresses.
	ServiceAddresses []netip.Addr
	Port             uint16
	// Cluster is the cluster ID, from which security identifiers are derived.
	Cluster string
	// Account returns the login for a user rule. An error rejects the rule.
	Account func(cairn.AccessRule) (Account, error)
	// Encrypt enables SMB encryption for authenticated clients that support it.
	Encrypt bool
	// IgnoreSize permits exporting replicas whose pool does not enforce their size. Samba does not
	// enforce it either, so such a share can grow until the pool is full. Without IgnoreSize, the
	// export fails with cairn.ErrNotSupported.
	IgnoreSize bool
	// Used returns how many bytes an export occupies, without blocking. Nil counts as 0 bytes.
	Used func(drivers.ExportID) int64
	// Warn, if set, receives why the permissions of a replica's files need attention, and nil when
	// they no longer do. It must not block.
	Warn func(cairn.ReplicaID, error)
	// WarnOfRecycling is like Warn, for a recycle bin that cannot be prepared or purged.
	WarnOfRecycling func(cairn.ReplicaID, error)
	Guard           drivers.Guard
	Logger          *slog.Logger
}

// DefaultConfig returns a Config with the default binary, run directory and port.
func DefaultConfig() Config { return Config{Binary: "smbd", RunDir: "/run", Port: smbPort} }

const smbPort = 445

func (c Config) validate() error {
	switch {
	case len(c.ServiceAddresses) == 0:
		return fmt.Errorf("service addresses: want at least one: %w", cairn.ErrInvalid)
	case c.Port == 0:
		return fmt.Errorf("port: want 1 to 65535: %w", cairn.ErrInvalid)
	case !isSafePath(c.RunDir):
		return fmt.Errorf("run directory %q: %s: %w", c.RunDir, safePathHint, cairn.ErrInvalid)
	}
	return nil
}

// isSafePath reports whether path is absolute and has no characters that Samba (such as %) or a
// shell would interpret.
func isSafePath(path string) bool {
	return filepath.IsAbs(path) && !strings.ContainsFunc(path, func(c rune) bool {
		return unicode.IsSpace(c) || unicode.IsControl(c) || strings.ContainsRune("%\"'`$\\;&|<>()*?[]#~", c)
	})
}

const safePathHint = "want an absolute path without spaces and special characters"

// settings are the parts of an export that affect its clients: mount, epoch, access and quota.
type settings struct {
	bindMount
	epoch  uint64
	fenced bool
	access accessList
	quota  quota
	// isSingleProject is set in a share server, whose clients all belong to the share's project.
	isSingleProject bool
	modules         modules
	hasTimeMachine  bool
}

// allowsLiveUpdate reports whether connected clients may stay connected when these settings change
// to the next ones, provided that they keep their access.
func (t settings) allowsLiveUpdate(next settings) bool {
	return t.bindMount == next.bindMount && t.epoch == next.epoch && t.fenced == next.fenced && t.modules == next.modules && next.access.hasSameKind(t.access)
}

// service is a share in smb.conf.
type service struct {
	settings
	// admission names a marker file that must exist for a client to connect to this share. Removing
	// the file thus revokes these settings, even in an smbd process that has an old configuration.
	admission string
	// revision counts the changes of the access list that have revoked something.
	revision int
	// isRevoking is set until the connections of earlier revisions have been checked. Those of
	// unchangedUsers stay, and Samba can find those of deniedUsers by itself.
	isRevoking                  bool
	unchangedUsers, deniedUsers []string
	closers                     int // see countClosers
}

// bindMount is the mount through which smbd reaches a share's files: the share's root directory is
// mounted at the point field's path. The mount point's name includes the device number, because
// Samba remembers a client's open files by path and file ID for minutes (lease_match in
// source3/smbd/open.c). Samba rejects a file with the same ID at another path, or with another ID
// at the same path.
type bindMount struct {
	root, point string
	readOnly    bool
}

const configFile = "smb.conf"

// renderSMBConf returns the contents of smb.conf, for Samba 4.17 and later.
func (c Config) renderSMBConf(dir string, services map[string]service, aliases map[string]alias, domain *Domain) []byte {
	role := standaloneSettings
	if domain != nil {
		role = domain.renderSettings()
	}
	var out bytes.Buffer
	fmt.Fprintf(&out, `# Written by Cairn for the Samba that it runs, anew with each change. Use "cairn access allow" and "deny".
[global]
%[5]s	disable netbios = yes
	# Only service addresses have such a file.
	config file = %[1]s/smb.conf.%%i
	# With multichannel, a client's first process would also serve its connections to other addresses.
	server multi channel support = no
	smb ports = %[2]d
	# With Samba's default, a second Samba could bind the port and receive half of the clients.
	# A client that vanishes loses its locks after 55 s of probes, or of retransmissions, or after both.
	socket options = TCP_NODELAY SO_REUSEPORT=0 SO_KEEPALIVE TCP_KEEPIDLE=25 TCP_KEEPINTVL=10 TCP_KEEPCNT=3 TCP_USER_TIMEOUT=55000
	passdb backend = smbpasswd:%[1]s/smbpasswd
	private dir = %[1]s/private
	lock directory = %[1]s/lock
	state directory = %[1]s/state
	cache directory = %[1]s/cache
	pid directory = %[1]s/pid
	ncalrpc dir = %[1]s/ncalrpc
	guest account = %[3]s
%[4]s	username map = %[1]s/usermap
	# Cairn would overwrite a password that a client changes, so the old one would work again.
	check password script = /bin/false
	usershare max shares = 0
	load printers = no
	printcap name = /dev/null
	disable spoolss = yes
	access based share enum = yes
	kernel share modes = no
	posix locking = no
	# A Mac negotiates Apple's extensions with its first share, so every share has them.
	vfs objects = fruit streams_xattr
	fruit:copyfile = yes
	acl_xattr:ignore system acls = yes
	acl_xattr:default acl style = everyone
	root preexec close = yes
`, dir, c.Port, guestUser, renderGuestSettings(dir, services)+renderAnonymousSettings(services), role)
	out.Write(c.renderServices(dir, services, aliases, domain, ""))
	return out.Bytes()
}

// renderServices returns the sections of the services and their aliases, each with the extra lines.
func (c Config) renderServices(dir string, services map[string]service, aliases map[string]alias, domain *Domain, extra string) []byte {
	var out bytes.Buffer
	aliasOf := make(map[string]alias)
	for _, a := range aliases {
		if _, isWanted := services[a.service]; isWanted && !a.isRevoked {
			aliasOf[a.service] = a
		}
	}
	for _, name := range slices.Sorted(maps.Keys(services)) {
		s := services[name]
		a, hasAlias := aliasOf[name]
		// Samba filters the browse list by user, but not by address.
		isListed := len(s.access.hosts) == 0 || s.isSingleProject
		fmt.Fprintf(&out, "[%s]\n%s%s", name, extra, c.renderSection(dir, name, s, isListed && !hasAlias, domain))
		if hasAlias {
			s.admission = a.admission
			fmt.Fprintf(&out, "[%s]\n%s%s", a.name, extra, c.renderSection(dir, name, s, isListed, domain))
		}
	}
	return out.Bytes()
}

// renderSection returns the smb.conf settings of the named service.
func (c Config) renderSection(dir, name string, s service, isListed bool, domain *Domain) []byte {
	var out bytes.Buffer
	fmt.Fprintf(&out, "\tpath = %s\n%s", s.point, s.access.renderConfig(domain))
	if !isListed {
		out.WriteString("\tbrowseable = no\n")
	}
	// Do not encrypt shares with IP rules, because their guest sessions have no encryption key.
	if c.Encrypt && len(s.access.hosts) == 0 {
		out.WriteString("\tserver smb encrypt = desired\n")
	}
	fmt.Fprintf(&out, "\tshadow:mountpoint = %s\n\tshadow:snapdir = %s\n", s.point, filepath.Join(dir, versionsDir, name))
	if s.quota.size > 0 {
		fmt.Fprintf(&out, "\tdfree command = %s\n", filepath.Join(dir, spaceMount, name))
	}
	out.WriteString(s.renderOptions())
	minAsyncSize := 1 // Samba's default
	if s.closers > 0 {
		minAsyncSize = 0 // never
	}
	fmt.Fprintf(&out, "\taio read size = %d\n\taio write size = %[1]d\n", minAsyncSize)
	// The domain's administrator chooses the names of its users, so they never reach a shell.
	client := "%u"
	if len(s.access.domainNames()) > 0 {
		client = placeholderUser
	} else if len(s.access.hosts) > 0 {
		client = "%I"
	}
	// The zeros let the shell sort the records by revision.
	fmt.Fprintf(&out, "\troot preexec = /bin/sh %s %s %%d %s %09d\n", filepath.Join(dir, preexecFile), s.admission, client, s.revision)
	fmt.Fprintf(&out, "\troot postexec = /bin/sh %s %s %%d %s\n", filepath.Join(dir, postexecFile), s.admission, client)
	return out.Bytes()
}

// exportLocations returns the smb:// URLs of an export: first by ID, then by name.
func (c Config) exportLocations(spec drivers.ExportSpec) []cairn.ExportLocation {
	var byID, byName []cairn.ExportLocation
	for i, addr := range spec.ServedAt(c.ServiceAddresses) {
		host := addr.String()
		if addr.Is6() {
			host = "[" + host + "]"
		}
		if c.Port != smbPort {
			host = net.JoinHostPort(addr.String(), strconv.Itoa(int(c.Port)))
		}
		byID = append(byID, cairn.ExportLocation{URL: "smb://" + host + "/" + record.Name(spec), Preferred: i == 0 && !record.ReadOnly(spec), ReadOnly: record.ReadOnly(spec)})
		if spec.Name != "" {
			byName = append(byName, cairn.ExportLocation{URL: "smb://" + host + "/" + spec.Name, ReadOnly: record.ReadOnly(spec)})
		}
	}
	return append(byID, byName...)
}
