package ganesha

import (
	"bytes"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

// Squash specifies how the server maps client user IDs.
type Squash string

// Squash modes; the same as those of package nfs.
const (
	SquashNone Squash = "no_root_squash"
	SquashRoot Squash = "root_squash"
	SquashAll  Squash = "all_squash"
)

const header = `# Written by Cairn for the Ganesha that it runs. Do not edit: changes are undone. Use "cairn access allow" and "deny".
`

// renderFile returns the complete configuration for every Ganesha since 4.3. Ganesha skips unknown
// options with a warning. Since version 6 it needs Allow_Set_Io_Flusher_Fail to start without
// CAP_SYS_RESOURCE, which is dropped for pools with ext4 quotas.
//
// tracing makes Ganesha log when the last request of a removed export has ended. It also logs every
// request, so it is enabled only while a caller waits for that line.
func (c Config) renderFile(r *record.Record, served map[string]record.Entry, security Security, tracing bool) ([]byte, error) {
	var out bytes.Buffer
	out.WriteString(header)
	out.Write(r.Lines())
	level := "INFO"
	if tracing {
		level = "DEBUG"
	}
	recoveryDir, monitoring, identity := filepath.Join(c.StateDir, "recovery"), "", ""
	if d := c.Dedicated; d != nil {
		// A Ganesha that was built with metrics exits if another has their port.
		recoveryDir, monitoring, identity = d.RecoveryDir, "Monitoring_Port = 0; ", fmt.Sprintf("\tServer_Owner = %q;\n", d.Owner)
	}
	fmt.Fprintf(&out, `
LOG { Default_Log_Level = EVENT; COMPONENTS { EXPORT = %s; CLIENTID = DEBUG; } }
NFS_CORE_PARAM { Protocols = 4; NFS_Port = %d; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; Allow_Set_Io_Flusher_Fail = true; %s}
NFS_KRB5 { %s }
NFSv4 {
	Minor_Versions = %s;
	Grace_Period = %d;
	Lease_Lifetime = %d;
	RecoveryBackend = fs;
	RecoveryRoot = "%s";
	Only_Numeric_Owners = true;
%s}
EXPORT_DEFAULTS { Access_Type = NONE; %s Protocols = 4; Transports = TCP; Squash = %s; }
`, level, c.listenPort(), monitoring, security.renderKerberos(), c.minorVersions(), wholeSeconds(c.Grace), wholeSeconds(c.leaseTime()), recoveryDir, identity,
		security.renderDefaults(), c.Squash)
	out.WriteString(security.renderLookups())
	claims := countClaims(r)
	for _, name := range slices.Sorted(maps.Keys(served)) {
		entry := served[name]
		if err := c.renderExport(&out, name, entry, security); err != nil {
			return nil, err
		}
		if hasAlias(entry, claims) {
			entry.Number = entry.AliasNumber
			if err := c.renderExport(&out, entry.Spec.Name, entry, security); err != nil {
				return nil, err
			}
		}
	}
	return out.Bytes(), nil
}

func (c Config) renderExport(out *bytes.Buffer, name string, entry record.Entry, security Security) error {
	fmt.Fprintf(out, `EXPORT {
	Export_Id = %d;
	Path = "%s";
	Pseudo = "%s";
	FSAL { Name = VFS; }
`, entry.Number, entry.Spec.Root, c.pseudoPath(name))
	out.WriteString(security.renderFlavours())
	switch s := entry.Spec.Squash; s.Mode {
	case "":
	case cairn.SquashNone:
		fmt.Fprintf(out, "\tSquash = %s;\n", SquashNone)
	default:
		fmt.Fprintf(out, "\tSquash = %s_squash; Anonymous_Uid = %d; Anonymous_Gid = %d;\n", s.Mode, s.UID, s.GID)
	}
	clients, err := renderClientBlocks(entry.Spec.Rules, record.ReadOnly(entry.Spec))
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	out.WriteString(clients)
	out.WriteString("}\n")
	return nil
}

func (c Config) minorVersions() string {
	if c.OmitsV42 != nil && c.OmitsV42() {
		return "0, 1"
	}
	return "0, 1, 2"
}

// leaseTime returns how long a client keeps its locks without a renewal. An idle client notices a
// restart only at its next renewal, which must be within the grace period.
func (c Config) leaseTime() time.Duration { return c.Grace * 2 / 3 }

func (c Config) listenPort() uint16 {
	if c.Dedicated != nil {
		return c.Dedicated.Port
	}
	return c.Port
}

func wholeSeconds(d time.Duration) int { return int(d / time.Second) }

func (c Config) pseudoPath(name string) string { return filepath.Join(c.Root, name) }

func (c Config) configPath() string { return filepath.Join(c.StateDir, "ganesha.conf") }

// formatLocation returns host:path as mount(8) accepts it, or an RFC 2224 URL if the port is not
// the default.
func (c Config) formatLocation(addr netip.Addr, name string) string {
	host := addr.String()
	if addr.Is6() {
		host = "[" + host + "]"
	}
	if c.Port == nfsPort {
		return host + ":" + c.pseudoPath(name)
	}
	return fmt.Sprintf("nfs://%s:%d%s", host, c.Port, c.pseudoPath(name))
}

const nfsPort = 2049

// Validate returns cairn.ErrInvalid for a configuration that New rejects.
func (c Config) Validate() error {
	switch {
	case !isPlainPath(c.Root):
		return fmt.Errorf("root %q: want a clean absolute path of letters, digits and ._-/: %w", c.Root, cairn.ErrInvalid)
	case !isQuotable(c.StateDir):
		return fmt.Errorf("state directory %q: %s: %w", c.StateDir, wantQuotable, cairn.ErrInvalid)
	case c.Dedicated != nil && !isQuotable(c.Dedicated.RecoveryDir):
		return fmt.Errorf("recovery directory %q: %s: %w", c.Dedicated.RecoveryDir, wantQuotable, cairn.ErrInvalid)
	case len(c.ServiceAddresses) == 0:
		return fmt.Errorf("service addresses: want at least one: %w", cairn.ErrInvalid)
	case c.Port == 0:
		return fmt.Errorf("port: want 1 to 65535: %w", cairn.ErrInvalid)
	case c.Grace < minGrace || c.Grace > maxGrace:
		return fmt.Errorf("grace %v: want %v to %v: %w", c.Grace, minGrace, maxGrace, cairn.ErrInvalid)
	case c.Silence <= 0:
		return fmt.Errorf("silence %v: want a time above 0: %w", c.Silence, cairn.ErrInvalid)
	case c.Squash != SquashNone && c.Squash != SquashRoot && c.Squash != SquashAll:
		return fmt.Errorf("squash %q: want %s, %s or %s: %w", c.Squash, SquashNone, SquashRoot, SquashAll, cairn.ErrInvalid)
	}
	return nil
}

// Limits of the grace period. Below the minimum, clients cannot renew their lease in time. Ganesha
// rejects values above the maximum.
const (
	minGrace = 3 * time.Second
	maxGrace = 3 * time.Minute
)

func isPlainPath(path string) bool {
	return filepath.IsAbs(path) && filepath.Clean(path) == path && !strings.ContainsFunc(path, func(c rune) bool {
		return !('a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || strings.ContainsRune("._-/", c))
	})
}

// isQuotable reports whether path is absolute and can be quoted in Ganesha's configuration, which
// has no escape sequences.
func isQuotable(path string) bool {
	return filepath.IsAbs(path) && !strings.ContainsFunc(path, func(c rune) bool { return c == '"' || c == '\\' || unicode.IsControl(c) })
}

const wantQuotable = "want an absolute path without quotes, backslashes and control characters"
