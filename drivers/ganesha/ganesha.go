// Package ganesha serves replicas and mounted snapshots over NFSv4.0 to 4.2 through an NFS-Ganesha
// process that it starts, supervises and reloads. The machine needs no kernel NFS server, rpcbind
// or D-Bus.
//
// One configuration file lists all exports and is always rewritten in full. After Cairn starts,
// nothing is served until it is exported again, because Ganesha exits with Cairn and another node
// may have become the writer. Ganesha's log is the only source of information about its state.
//
// The package does not know the directory layout of pools. It checks drivers.Guard on export, not
// on each request, so a node that loses the right to serve must call Fence. A client that forges
// file handles can reach the whole file system that contains an export, so data that must be
// isolated needs separate file systems.
package ganesha

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/internal/daemon"
	"github.com/cairn-storage/cairn/drivers/record"
)

// fenceTimeout is how long Fence waits for requests to finish before it kills Ganesha.
const fenceTimeout = 5 * time.Second

// Config configures an Exporter.
type Config struct {
	// Binary is looked up in PATH unless it has a slash.
	Binary string
	// Root is the NFSv4 pseudo path below which clients find the exports. It need not exist on the
	// node.
	Root string
	// StateDir holds the configuration and the recovery records that let clients reclaim locks
	// after a restart. The records cover all shares, so the directory is not on any share's pool.
	// It must be durable and used only by this exporter.
	StateDir string
	// ServiceAddresses are where clients reach this node, the preferred one first. Ganesha listens
	// on all addresses.
	ServiceAddresses []netip.Addr
	Port             uint16
	Squash           Squash
	// Grace is the period after a start in which clients may reclaim their open files, and no other
	// files can be opened.
	Grace time.Duration
	// Absence is how long a client may be unreachable and keep its locks.
	Absence time.Duration
	// Silence is how long Ganesha may fail health checks before it is killed and restarted.
	Silence time.Duration
	// IgnoreSize allows exporting replicas whose pool does not enforce their size. Ganesha does not
	// enforce it either, so a share may grow until the pool is full. If it is false, such an export
	// fails with cairn.ErrNotSupported.
	IgnoreSize bool
	// Subvolumes declares that the btrfs subvolumes are mounted, so Ganesha finds them even if it
	// was built without libbtrfsutil.
	Subvolumes bool
	// OmitsV42, if not nil, reports whether to offer only NFS 4.0 and 4.1. Its result at the start of
	// Ganesha applies.
	OmitsV42 func() bool
	// Dedicated is set for a server that has one share, and moves with it.
	Dedicated *Dedicated
	Guard     drivers.Guard
	Logger    *slog.Logger
}

// Dedicated holds the settings of a server that has one share.
type Dedicated struct {
	// Port is where Ganesha listens. The caller redirects Config.Port to it.
	Port uint16
	// Owner identifies the server to clients, which reclaim their locks only if it is unchanged.
	Owner string
	// RecoveryDir replaces Config.StateDir for the recovery records.
	RecoveryDir string
	// Throttle, if not nil, limits the rate of the share's volume.
	Throttle drivers.Throttle
}

// DefaultConfig returns the default configuration.
func DefaultConfig() Config {
	return Config{Binary: "ganesha.nfsd", Root: "/srv/cairn", Port: nfsPort, Squash: SquashNone, Grace: 15 * time.Second, Absence: 80 * time.Second, Silence: time.Minute}
}

// Exporter implements drivers.Exporter. From the first Export until Close one goroutine keeps
// Ganesha running.
type Exporter struct {
	config Config
	server *server
	file   *configFile

	daemon daemon.Switch

	state     *semaphore.Weighted // guards the fields below; held while Ganesha reloads
	record    *record.Record
	security  Security
	isDelayed bool // see DelayStart
	stale     bool // whether Ganesha may not have read the current file yet
	// rejected holds the rule changes that Ganesha rejected. They are not retried, because each
	// attempt would interrupt the share.
	rejected map[drivers.ExportID]rejection
	// aliases holds the numbers of the exports by readable name, until their last request has ended.
	aliases map[uint16]drivers.ExportID
}

var _ drivers.Exporter = (*Exporter)(nil)

// New returns an exporter that serves nothing but still rejects the epochs that an earlier process
// fenced. The caller must close it. New returns cairn.ErrInvalid for an invalid config, or an error
// from the state directory.
func New(config Config) (*Exporter, error) {
	if err := config.Validate(); err != nil {
		return nil, fmt.Errorf("ganesha: %w", err)
	}
	if err := os.MkdirAll(filepath.Join(config.StateDir, "recovery"), 0o700); err != nil {
		return nil, fmt.Errorf("ganesha: state directory: %w", err)
	}
	text, err := record.ReadFile(config.configPath())
	if err != nil {
		return nil, fmt.Errorf("ganesha: %w", err)
	}
	known, damage := record.Parse(text)
	for _, what := range damage {
		config.Logger.Warn("ganesha: configuration was changed by hand; a fence may be lost", "file", config.configPath(), "damage", what)
	}
	for _, entry := range known.Entries() {
		known.Remove(entry.Spec.ID)
	}
	e := &Exporter{config: config, file: &configFile{path: config.configPath(), text: text}, state: semaphore.NewWeighted(1), record: known,
		rejected: make(map[drivers.ExportID]rejection)}
	e.server = &server{binary: config.Binary, dir: config.StateDir, logger: config.Logger, prepare: e.file.writeBeforeStart, newRenewer: config.newLeaseRenewer,
		silence: config.Silence, ping: func(ctx context.Context) error { return pingServer(ctx, config.listenPort()) }}
	if d := config.Dedicated; d != nil {
		e.server.recoveryDir, e.server.grace, e.server.throttle = d.RecoveryDir, config.Grace, d.Throttle
	}
	e.daemon.Supervise = e.server.supervise
	return e, nil
}

// Close kills Ganesha and waits for it to exit.
func (e *Exporter) Close() error {
	e.daemon.Close()
	return nil
}

// PID returns the ID of the Ganesha process, or 0 if none is running.
func (e *Exporter) PID() int { return e.server.pid() }

// ServerError returns why Ganesha is down. It returns nil before the first start.
func (e *Exporter) ServerError() error {
	e.server.mu.Lock()
	defer e.server.mu.Unlock()
	return e.server.failure
}

// Export serves spec.
//
// Errors:
//   - cairn.ErrInvalid or cairn.ErrNotSupported: NFS cannot serve the spec or one of its rules.
//   - cairn.ErrNotFound: Root certainly does not exist.
//   - cairn.ErrStale: the epoch is below the exported or fenced one.
//   - cairn.ErrUnavailable, with Ganesha's log messages: Ganesha is not running or rejects the
//     export.
//   - The guard's error, if it rejects the export.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if err := e.validateAndExport(ctx, spec); err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	var locations []cairn.ExportLocation
	for i, addr := range spec.ServedAt(e.config.ServiceAddresses) {
		locations = append(locations, cairn.ExportLocation{
			URL:       e.config.formatLocation(addr, record.Name(spec)),
			Preferred: i == 0 && !record.ReadOnly(spec),
			ReadOnly:  record.ReadOnly(spec),
		})
	}
	offersName, err := e.offersName(ctx, spec.ID)
	if err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	if offersName {
		for _, addr := range spec.ServedAt(e.config.ServiceAddresses) {
			locations = append(locations, cairn.ExportLocation{URL: e.config.formatLocation(addr, spec.Name), ReadOnly: record.ReadOnly(spec)})
		}
	}
	return locations, nil
}

func (e *Exporter) validateAndExport(ctx context.Context, spec drivers.ExportSpec) error {
	if err := e.validateSpec(spec); err != nil {
		return err
	}
	if err := e.config.Guard.Check(spec.ID.Replica, spec.Epoch); err != nil {
		return err
	}
	if err := calls.RunWithContext(ctx, func() error { return checkExportRoot(spec.Root) }); err != nil {
		return err
	}
	if e.config.Subvolumes {
		return retryUntilListed(ctx, func() error { return e.applySpecOrRollBack(ctx, spec) })
	}
	return e.applySpecOrRollBack(ctx, spec)
}

// applySpecOrRollBack makes Ganesha serve spec. If Ganesha rejects the new rules, the previous ones
// stay in force.
func (e *Exporter) applySpecOrRollBack(ctx context.Context, spec drivers.ExportSpec) error {
	if err := e.lockState(ctx); err != nil {
		return err
	}
	defer e.state.Release(1)
	before, served := e.record.Entry(spec.ID)
	served = served && !before.Withdrawn && before.Spec.Root == spec.Root && e.server.checkExportListed(before.Number) == nil
	if why := e.rejected[spec.ID]; served && why.appliesTo(spec, e.server.pid()) {
		return why.err
	}
	err := e.replaceExport(ctx, spec)
	switch {
	case err == nil:
		delete(e.rejected, spec.ID)
	case served && errors.Is(err, errRejected), errors.Is(err, errUnparsable):
		if !served {
			before = record.Entry{}
		}
		return e.restorePreviousRules(ctx, before.Spec, spec, err)
	}
	return err
}

// replaceExport serves spec in place of the current export of the same name. If the root or replica
// differs, it removes the old export first, because Ganesha rejects duplicate names.
func (e *Exporter) replaceExport(ctx context.Context, spec drivers.ExportSpec) error {
	name := record.Name(spec)
	before, was := e.record.Served()[name]
	if err := e.record.Put(spec); err != nil {
		return err
	}
	now := e.record.Served()[name]
	if was && before.Number != now.Number {
		if err := e.applyRecordedExports(ctx, name); err != nil {
			return err
		}
		if err := e.server.waitForExportDrained(ctx, e.numbersInUse(before)...); err != nil {
			return err
		}
	}
	// Force a reload if Ganesha does not serve this export, because it may accept an export that it
	// rejected earlier.
	e.stale = e.stale || e.server.checkExportListed(now.Number) != nil
	if err := e.applyRecordedExports(ctx, ""); err != nil || e.isDelayed {
		return err
	}
	if err := e.startDaemon(ctx); err != nil {
		return err
	}
	return e.server.checkExportListed(now.Number)
}

func (e *Exporter) validateSpec(spec drivers.ExportSpec) error {
	switch {
	case record.Name(spec) == "":
		return fmt.Errorf("spec names no replica, or no share or snapshot by its UUID: %w", cairn.ErrInvalid)
	case !isQuotable(spec.Root):
		return fmt.Errorf("root %q: %s: %w", spec.Root, wantQuotable, cairn.ErrInvalid)
	case spec.Standby:
		return fmt.Errorf("standbys are not served over NFS, because its clients cannot switch to another file system: %w", cairn.ErrNotSupported)
	case spec.EnforceSize && !e.config.IgnoreSize:
		return fmt.Errorf("neither the pool nor Ganesha enforces the size of the share; use a file system with quotas, or set nfs.ignore_size = true: %w", cairn.ErrNotSupported)
	}
	_, err := renderClientBlocks(spec.Rules, record.ReadOnly(spec))
	return err
}

func checkExportRoot(root string) error {
	info, err := os.Stat(root)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("root: %w: %w", cairn.ErrNotFound, err)
	case err != nil:
		return fmt.Errorf("root: %w", err)
	case !info.IsDir():
		return fmt.Errorf("root %s: is not a directory: %w", root, cairn.ErrInvalid)
	}
	return nil
}

// Unexport removes the export and returns when its last request has ended. It returns
// cairn.ErrTimeout if ctx is done first. The export then serves no clients and is listed without
// rules, and another Unexport call resumes the wait.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	if err := e.removeExport(ctx, id); err != nil {
		return fmt.Errorf("unexport %s: %w", id, err)
	}
	return nil
}

func (e *Exporter) removeExport(ctx context.Context, id drivers.ExportID) error {
	var numbers []uint16
	err := e.updateRecord(ctx, func() {
		e.record.Withdraw(id)
		if entry, known := e.record.Entry(id); known {
			numbers = e.numbersInUse(entry)
		}
	})
	if err != nil || len(numbers) == 0 {
		return err
	}
	if err := e.server.waitForExportDrained(ctx, numbers...); err != nil {
		return err
	}
	return e.updateRecord(ctx, func() { e.record.Remove(id) })
}

// Fence rejects epochs lower than the given one, even after a restart, and removes an export with
// such an epoch. If Ganesha does not comply, Fence kills it, which interrupts every export of the
// node. Ganesha then restarts without the fenced export.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	err := e.fenceWithoutKilling(ctx, id, below)
	for tries := 0; err != nil && tries < 2; tries++ {
		e.config.Logger.Error("ganesha: killed to enforce a fence; all shares of this node are interrupted", "replica", id, "error", err)
		if err := e.server.kill(ctx); err != nil {
			return fmt.Errorf("fence %s: %w", id, err)
		}
		err = e.fenceWithoutKilling(ctx, id, below)
	}
	if err != nil {
		return fmt.Errorf("fence %s: %w", id, err)
	}
	return nil
}

func (e *Exporter) fenceWithoutKilling(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	withdrawn := false
	err := e.updateRecord(ctx, func() { withdrawn = e.record.Fence(id, below) })
	if err == nil && withdrawn {
		err = e.removeExport(ctx, drivers.ExportID{Replica: id})
	}
	return err
}

// updateRecord modifies the recorded exports and fences, and reloads Ganesha if it is running.
func (e *Exporter) updateRecord(ctx context.Context, mutate func()) error {
	if err := e.lockState(ctx); err != nil {
		return err
	}
	defer e.state.Release(1)
	mutate()
	return e.applyRecordedExports(ctx, "")
}

// applyRecordedExports makes the configuration file and a running Ganesha match the recorded
// exports, except for the one named by the omit parameter. A stopped Ganesha serves nothing and
// reads the file when it starts. The caller must hold e.state.
func (e *Exporter) applyRecordedExports(ctx context.Context, omit string) error {
	text, wanted, err := e.renderConfig(omit)
	if err != nil {
		return err
	}
	if !e.stale && e.file.isUpToDate(text) {
		return nil
	}
	e.stale = true
	if err := e.file.setContents(text, wanted); err != nil {
		return err
	}
	if err := e.server.reloadConfig(ctx, wanted); err != nil && !errors.Is(err, cairn.ErrUnavailable) {
		return err
	}
	e.stale = false
	return nil
}

// renderConfig returns the configuration without the named export, and the IDs of the remaining
// exports.
func (e *Exporter) renderConfig(omit string) (text []byte, wanted []uint16, err error) {
	served := e.record.Served()
	tracing := omit != ""
	delete(served, omit)
	for _, entry := range e.record.Entries() {
		// While an export is being removed, omit any export of the same name, because Ganesha
		// rejects duplicate names.
		if entry.Withdrawn {
			tracing = true
			delete(served, record.Name(entry.Spec))
		}
	}
	wanted, isDraining := e.trackAliases(served)
	for _, entry := range served {
		wanted = append(wanted, entry.Number)
	}
	text, err = e.config.renderFile(e.record, served, e.security, tracing || isDraining)
	return text, wanted, err
}

func (e *Exporter) lockState(ctx context.Context) error {
	if err := e.state.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("another call is in progress: %w: %w", cairn.ErrTimeout, err)
	}
	return nil
}

// Exports reverts external changes to the configuration and returns the recorded exports in order.
// An export is listed without rules if clients cannot reach it as recorded: Ganesha is down, has
// rejected it or is still removing it. Exporting it again repairs it or returns the reason.
func (e *Exporter) Exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	if err := e.lockState(ctx); err != nil {
		return nil, fmt.Errorf("exports: %w", err)
	}
	defer e.state.Release(1)
	if e.file.wasEditedExternally() {
		e.config.Logger.Warn("ganesha: configuration was changed by hand; the changes are undone", "file", e.file.path)
	}
	if err := e.applyRecordedExports(ctx, ""); err != nil {
		return nil, fmt.Errorf("exports: %w", err)
	}
	var list []drivers.ExportSpec
	served := e.record.Served()
	for _, entry := range e.record.Entries() {
		// Look up the entry that is served under this export's name. Another entry may take
		// precedence over this one.
		active := served[record.Name(entry.Spec)]
		if entry.Withdrawn || e.checkServed(active.Number) != nil {
			entry.Spec.Rules = nil
		}
		list = append(list, entry.Spec)
	}
	return list, nil
}
