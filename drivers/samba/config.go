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

// Config is what an exporter needs from its node.
type Config struct {
	// Binary is looked up in PATH unless it has a slash.
	Binary string
	// StateDir remembers where the files of the smbd before are, so that they can be removed. They are in RunDir, whose path is short: sockets are there.
	StateDir, RunDir string
	// ServiceAddresses are where clients reach this node, the preferred one first. Samba listens on all addresses.
	ServiceAddresses []netip.Addr
	Port             uint16
	// Cluster is what security identifiers are made from.
	Cluster string
	// Account is what the user of a rule logs in as. An error refuses the rule.
	Account func(cairn.AccessRule) (Account, error)
	// Encrypt makes clients with a password encrypt what they send and get, as far as they can.
	Encrypt bool
	// IgnoreSize serves replicas whose pool holds nobody to their size. Samba does not either: a share may grow until the pool is full. Without it
	// such an export is cairn.ErrNotSupported.
	IgnoreSize bool
	// Used returns how many bytes an export occupies, without blocking. Nil counts as 0 bytes.
	Used   func(drivers.ExportID) int64
	Guard  drivers.Guard
	Logger *slog.Logger
}

// DefaultConfig has what a node uses unless it is told otherwise.
func DefaultConfig() Config { return Config{Binary: "smbd", RunDir: "/run", Port: smbPort} }

const smbPort = 445

func (c Config) validate() error {
	switch {
	case len(c.ServiceAddresses) == 0:
		return fmt.Errorf("service addresses: want at least one: %w", cairn.ErrInvalid)
	case c.Port == 0:
		return fmt.Errorf("port: want 1 to 65535: %w", cairn.ErrInvalid)
	case !isPlain(c.RunDir):
		return fmt.Errorf("run directory %q: %s: %w", c.RunDir, wantPlain, cairn.ErrInvalid)
	}
	return nil
}

// isPlain reports whether a path is the same for Samba, which replaces %, and for a shell.
func isPlain(path string) bool {
	return filepath.IsAbs(path) && !strings.ContainsFunc(path, func(c rune) bool {
		return unicode.IsSpace(c) || unicode.IsControl(c) || strings.ContainsRune("%\"'`$\\;&|<>()*?[]#~", c)
	})
}

const wantPlain = "want an absolute path without spaces and special characters"

// terms are what clients connect by.
type terms struct {
	place
	epoch    uint64
	fenced   bool
	audience audience
	quota    quota
}

// include reports whether clients that have connected by these terms may go on by the next.
func (t terms) include(next terms) bool {
	return t.place == next.place && t.epoch == next.epoch && t.fenced == next.fenced && next.audience.includes(t.audience)
}

// service is what clients connect to.
type service struct {
	terms
	// door is a file: nobody can connect by these terms once it is gone, whatever an smbd has read before.
	door string
}

// place is where the processes of clients find files: root is mounted at point. Its name has the device in it, because Samba remembers for minutes which
// files a client had open, by path and number (lease_match in source3/smbd/open.c). It refuses one that has the same number at another path, and one that
// has another number at the same path.
type place struct {
	root, point string
	readOnly    bool
}

const configFile = "smb.conf"

// render is smb.conf, for every Samba from 4.17 on.
func (c Config) render(dir string, services map[string]service) []byte {
	strangers := "Never"
	for _, s := range services {
		if len(s.audience.hosts) > 0 { // whose clients have no account, whatever they call themselves
			strangers = "Bad User"
		}
	}
	var out bytes.Buffer
	fmt.Fprintf(&out, `# Written by Cairn for the Samba that it runs, anew with each change. Use "cairn access allow" and "deny".
[global]
	server role = standalone server
	netbios name = cairn
	workgroup = CAIRN
	disable netbios = yes
	smb ports = %[2]d
	# With Samba's default, a second Samba could bind the port and receive half of the clients.
	socket options = TCP_NODELAY SO_REUSEPORT=0
	passdb backend = smbpasswd:%[1]s/smbpasswd
	private dir = %[1]s/private
	lock directory = %[1]s/lock
	state directory = %[1]s/state
	cache directory = %[1]s/cache
	pid directory = %[1]s/pid
	ncalrpc dir = %[1]s/ncalrpc
	guest account = %[3]s
	map to guest = %[4]s
	usershare max shares = 0
	load printers = no
	printcap name = /dev/null
	disable spoolss = yes
	access based share enum = yes
	kernel share modes = no
	posix locking = no
	vfs objects = %[5]s
	acl_xattr:ignore system acls = yes
	acl_xattr:default acl style = everyone
	root preexec close = yes
`, dir, c.Port, guest, strangers, strings.Join(modules, " "))
	for _, name := range slices.Sorted(maps.Keys(services)) {
		s := services[name]
		fmt.Fprintf(&out, "[%s]\n\tpath = %s\n%s", name, s.point, s.audience.lines())
		if c.Encrypt && len(s.audience.hosts) == 0 { // a guest has no key
			out.WriteString("\tserver smb encrypt = desired\n")
		}
		fmt.Fprintf(&out, "\tshadow:mountpoint = %s\n\tshadow:snapdir = %s\n", s.point, filepath.Join(dir, versionsDir, name))
		if s.quota.size > 0 {
			fmt.Fprintf(&out, "\tdfree command = %s\n", filepath.Join(dir, spaceMount, name))
		}
		if s.fenced { // after a failover nobody knows what a client had open
			out.WriteString("\tdurable handles = no\n")
		}
		fmt.Fprintf(&out, "\troot preexec = /bin/sh %s %s %%d %%u\n", filepath.Join(dir, enterFile), s.door)
	}
	return out.Bytes()
}

// locations are where clients find an export.
func (c Config) locations(spec drivers.ExportSpec) (all []cairn.ExportLocation) {
	for i, addr := range spec.ServedAt(c.ServiceAddresses) {
		host := addr.String()
		if addr.Is6() {
			host = "[" + host + "]"
		}
		if c.Port != smbPort {
			host = net.JoinHostPort(addr.String(), strconv.Itoa(int(c.Port)))
		}
		all = append(all, cairn.ExportLocation{URL: "smb://" + host + "/" + record.Name(spec), Preferred: i == 0 && !record.ReadOnly(spec), ReadOnly: record.ReadOnly(spec)})
	}
	return all
}
