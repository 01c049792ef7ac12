// Package nfs serves replicas and mounted snapshots through the Linux kernel's NFS server, with NFS
// versions 3, 4.0, 4.1 and 4.2.
//
// Each export is a bind mount below Config.Root, named after the share or snapshot ID, so that
// clients use the same path on every node. The ID is also the fsid, so that file handles survive a
// move. One file in /etc/exports.d lists the exports and stores the exporter's record of its specs
// and fences. Requests, open files and locks all pin the bind mount, so a successful unmount proves
// that no request is in progress. A share's readable name is a second bind mount, with the same
// rules.
//
// The package does not know how a pool creates file systems; it only requires each root to be a
// file system of its own. It does not start the NFS server. It checks drivers.Guard on export, not
// on each request, because the kernel cannot call it. A node that loses the right to serve must
// call Fence.
package nfs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Squash specifies how the server maps client user IDs.
type Squash string

// Squash modes of exports(5). With SquashNone, root on a client is root in the share. Users expect
// that of their own file share, and Manila does the same.
const (
	SquashNone Squash = "no_root_squash"
	SquashRoot Squash = "root_squash"
	SquashAll  Squash = "all_squash"
)

// Config configures an Exporter.
type Config struct {
	// Root is the directory below which exports are mounted. It must be the same on all nodes, or
	// clients' paths differ.
	Root string
	// ExportsFile is owned exclusively by this exporter. It must be in /etc/exports.d and end in
	// .exports for exportfs to read it.
	ExportsFile string
	// ServiceAddresses are where clients reach this node, the preferred one first.
	ServiceAddresses []netip.Addr
	Squash           Squash
	Runner           tool.Runner
	Guard            drivers.Guard
	Logger           *slog.Logger
}

// DefaultConfig returns the default paths and squash mode.
func DefaultConfig() Config {
	return Config{Root: "/srv/cairn", ExportsFile: "/etc/exports.d/cairn.exports", Squash: SquashNone}
}

// Validate returns cairn.ErrInvalid for a configuration that New rejects.
func (c Config) Validate() error {
	switch {
	case !filepath.IsAbs(c.Root) || filepath.Clean(c.Root) != c.Root || strings.ContainsFunc(c.Root, isUnsafeInPath):
		return fmt.Errorf("root %q: want a clean absolute path of letters, digits and ._-/: %w", c.Root, cairn.ErrInvalid)
	case !filepath.IsAbs(c.ExportsFile) || !strings.HasSuffix(c.ExportsFile, ".exports"):
		return fmt.Errorf("exports file %q: want an absolute path that ends in .exports: %w", c.ExportsFile, cairn.ErrInvalid)
	case len(c.ServiceAddresses) == 0:
		return fmt.Errorf("service addresses: want at least one: %w", cairn.ErrInvalid)
	case c.Squash != SquashNone && c.Squash != SquashRoot && c.Squash != SquashAll:
		return fmt.Errorf("squash %q: want %s, %s or %s: %w", c.Squash, SquashNone, SquashRoot, SquashAll, cairn.ErrInvalid)
	}
	return nil
}

// isUnsafeInPath reports whether c would need quoting, which differs between exports(5), mountinfo
// and clients.
func isUnsafeInPath(c rune) bool {
	return !('a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || strings.ContainsRune("._-/", c))
}

// Exporter implements drivers.Exporter. It starts no goroutines.
type Exporter struct {
	config Config
	kernel kernel
	names  nameLocks

	// stateMu guards the fields below, the exports file and the kernel's table. It is never held
	// while waiting for clients.
	stateMu ctxMutex
	// record is the state stored in the exports file. The file is read once, and rewritten whenever
	// it differs.
	record  *record.Record
	aliases aliasTable
	written []byte // last known contents of the exports file
	// changes counts the changes to exports and mounts. confirmed is how many of them the kernel's
	// caches are known to reflect.
	changes, confirmed uint64
	// aliasRemovedAt is the value of changes after the last removal of an alias. The previous
	// process counts as one.
	aliasRemovedAt uint64
	// suspended holds the names that are not exported while their mount changes.
	suspended map[string]bool
}

var _ drivers.Exporter = (*Exporter)(nil)

// CheckPool implements drivers.PoolChecker. It requires one file system per replica, because
// clients of an exported directory could reach every other directory of its file system.
func (*Exporter) CheckPool(info drivers.Info) error {
	if info.Layout != drivers.LayoutFileSystem {
		return errors.New("the kernel's NFS server needs a file system for each replica, such as zfs has")
	}
	return nil
}

// New returns an exporter that resumes from its exports file. It does not contact the kernel; see
// Check. It returns cairn.ErrInvalid for an invalid config, or the error from reading the file.
func New(config Config) (*Exporter, error) {
	if err := config.Validate(); err != nil {
		return nil, fmt.Errorf("nfs: %w", err)
	}
	text, err := record.ReadFile(config.ExportsFile)
	if err != nil {
		return nil, fmt.Errorf("nfs: exports file: %w", err)
	}
	known, damage := record.Parse(text)
	aliases, aliasDamage := restoreAliases(text, known)
	for _, what := range append(damage, aliasDamage...) {
		config.Logger.Warn("nfs: exports file was changed by hand; the export of the changed line is not served until Cairn exports it again",
			"file", config.ExportsFile, "damage", what)
	}
	return &Exporter{
		config:  config,
		kernel:  kernel{nfsd: nfsdFiles, run: config.Runner},
		stateMu: newCtxMutex(),
		record:  known, aliases: aliases, written: text,
		suspended: make(map[string]bool), changes: 1, aliasRemovedAt: 1,
	}, nil
}

// Check returns nil if the node's NFS server can serve, or cairn.ErrUnavailable with what is
// missing and how to start it.
func (e *Exporter) Check(ctx context.Context) error { return e.kernel.checkRunning(ctx) }

// Export serves spec. Root must be the root of a mounted file system. With a plain directory, a
// client could reach sibling directories through a forged file handle, and no unmount could prove
// that its requests have ended.
//
// Errors:
//   - cairn.ErrInvalid or cairn.ErrNotSupported: NFS cannot serve the spec or one of its rules.
//   - cairn.ErrNotFound: Root certainly does not exist.
//   - cairn.ErrStale: the epoch is below the exported or fenced one.
//   - cairn.ErrUnavailable: the NFS server is not running or does not confirm the export.
//   - cairn.ErrTimeout: the previous export of the same name is still in use.
//   - The guard's error, if it rejects the export.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if err := e.applyExport(ctx, spec); err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	var locations []cairn.ExportLocation
	for i, addr := range spec.ServedAt(e.config.ServiceAddresses) {
		locations = append(locations, cairn.ExportLocation{
			URL:       formatHost(addr) + ":" + e.mountPath(record.Name(spec)),
			Preferred: i == 0 && !record.ReadOnly(spec),
			ReadOnly:  record.ReadOnly(spec),
		})
	}
	aliases, err := e.copyAliases(ctx)
	if err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	if aliases[spec.Name] == (alias{share: record.Name(spec), isServed: true}) {
		for _, addr := range spec.ServedAt(e.config.ServiceAddresses) {
			locations = append(locations, cairn.ExportLocation{URL: formatHost(addr) + ":" + e.mountPath(spec.Name), ReadOnly: record.ReadOnly(spec)})
		}
	}
	return locations, nil
}

// formatHost formats an address as the host part of host:path, with brackets for IPv6.
func formatHost(addr netip.Addr) string {
	if addr.Is6() {
		return "[" + addr.String() + "]"
	}
	return addr.String()
}

func (e *Exporter) applyExport(ctx context.Context, spec drivers.ExportSpec) error {
	name := record.Name(spec)
	if err := validateSpec(spec, name); err != nil {
		return err
	}
	if err := e.config.Guard.Check(spec.ID.Replica, spec.Epoch); err != nil {
		return err
	}
	if err := e.kernel.checkRunning(ctx); err != nil {
		return err
	}
	unlock, err := e.names.lock(ctx, name)
	if err != nil {
		return err
	}
	defer unlock()
	if _, err := e.deviceToExport(ctx, spec); err != nil {
		return err
	}
	if err := e.updateRecord(ctx, func(r *record.Record) error { return putExport(r, spec) }); err != nil {
		return err
	}
	return e.reconcileMount(ctx, name)
}

func validateSpec(spec drivers.ExportSpec, name string) error {
	switch {
	case name == "":
		return fmt.Errorf("spec names no replica, or no share or snapshot by its UUID: %w", cairn.ErrInvalid)
	case !filepath.IsAbs(spec.Root):
		return fmt.Errorf("root %q is not an absolute path: %w", spec.Root, cairn.ErrInvalid)
	case spec.Standby:
		return fmt.Errorf("standbys are not served over NFS, because its clients cannot switch to another file system: %w", cairn.ErrNotSupported)
	case spec.EnforceSize:
		return fmt.Errorf("the kernel's NFS server does not enforce the size of a share; use a pool whose file system does: %w", cairn.ErrNotSupported)
	}
	_, err := record.Clients(spec.Rules, record.ReadOnly(spec))
	return err
}

// Unexport removes the export's rules, then the locks and open files that the server holds for its
// clients, then the mount. When it returns, no request is in progress and the file system can be
// unmounted. Before Linux 6.9, a client with open files on the export loses its whole NFSv4 lease,
// and recovers its open files on other shares.
//
// It returns cairn.ErrTimeout if the mount is still busy when ctx is done. The export then serves
// no clients and is listed without rules, and another Unexport call resumes the work.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	if err := e.removeExport(ctx, id); err != nil {
		return fmt.Errorf("unexport %s: %w", id, err)
	}
	return nil
}

func (e *Exporter) removeExport(ctx context.Context, id drivers.ExportID) error {
	entry, err := e.lookupEntry(ctx, id)
	if err != nil || entry == nil {
		return err
	}
	name := record.Name(entry.Spec)
	unlock, err := e.names.lock(ctx, name)
	if err != nil {
		return err
	}
	defer unlock()
	withdrawErr := e.updateRecord(ctx, func(r *record.Record) error { r.Withdraw(id); return nil })
	if err := errors.Join(withdrawErr, e.reconcileMount(ctx, name)); err != nil {
		return err
	}
	return e.updateRecord(ctx, func(r *record.Record) error { r.Remove(id); return nil })
}

// Fence rejects epochs lower than the given one, even after a restart, and removes an export with
// such an epoch as Unexport does.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	withdrawn := false
	err := e.updateRecord(ctx, func(r *record.Record) error { withdrawn = r.Fence(id, below); return nil })
	if withdrawn {
		err = errors.Join(err, e.removeExport(ctx, drivers.ExportID{Replica: id}))
	}
	if err != nil {
		return fmt.Errorf("fence %s: %w", id, err)
	}
	return nil
}

func (e *Exporter) mountPath(name string) string { return filepath.Join(e.config.Root, name) }
