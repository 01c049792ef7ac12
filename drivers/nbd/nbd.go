// Package nbd exports volumes, which are files or block devices, over NBD. It implements the fixed
// newstyle protocol of github.com/NetworkBlockDevice/nbd, with TLS, structured replies and block
// status.
//
// NBD has no passwords, so a client sends its secret in the export name, "<volume>/<secret>". The
// client is admitted if an access rule has that secret. The name is sent over TLS, unless the
// configuration allows plaintext. Secrets of letters, digits, "-" and "_" need no escaping in any
// client, so an export location followed by "/" and the secret is a valid URI.
//
// When a change of the rules, role, epoch or node lease revokes a client's access, the server
// closes the connection instead of replying with an error. A client that can reconnect then retries
// its requests at the volume's current location.
//
// The package leaves lease checks to drivers.Guard. It does not depend on how pools store volumes
// or how secrets are issued.
package nbd

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/block/export"
)

// Config configures an Exporter.
type Config struct {
	// Host and Port are the address at which clients reach the node.
	Host string
	Port int
	// TLS is the server's TLS configuration; nil disables TLS. Rules of kind "cert" work only if it
	// requests client certificates.
	TLS *tls.Config
	// Plain permits clients without TLS, which exposes their secrets and data on the network.
	Plain  bool
	Guard  drivers.Guard
	Logger *slog.Logger
	// Forwarding lets clients reach other nodes' volumes through this node; nil disables it.
	Forwarding *Forwarding
	// StateDir is a directory outside the pools. Without it, a restart forgets a failed flush.
	StateDir string
}

// Exporter implements drivers.Exporter and drivers.Quiescer. Clients are handled only by Serve and
// ServeConn.
type Exporter struct {
	*export.Table
	config Config
	hosts  sync.Map // has a *Host as the key for each connection
}

var (
	_ drivers.Exporter = (*Exporter)(nil)
	_ drivers.Quiescer = (*Exporter)(nil)
)

// New returns an exporter without exports. It returns cairn.ErrInvalid if config allows neither TLS
// nor plaintext.
func New(config Config) (*Exporter, error) {
	if config.TLS == nil && !config.Plain {
		return nil, fmt.Errorf("nbd: neither TLS nor plain connections are allowed: %w", cairn.ErrInvalid)
	}
	return &Exporter{config: config, Table: export.NewTable(export.Config{Guard: config.Guard, Logger: config.Logger, StateDir: config.StateDir})}, nil
}

// Export starts or updates the export of a volume. The rules in spec replace all previous rules:
// when Export returns, revoked clients have no connections or in-flight requests. Clients see a
// larger size when they reconnect.
//
// It returns cairn.ErrInvalid or cairn.ErrNotSupported for a spec that cannot be served,
// cairn.ErrNotFound if Root definitely does not exist, cairn.ErrPrecondition if Root is smaller
// than the volume, cairn.ErrInUse if this host uses the device, and cairn.ErrStale for an epoch
// below the exported or fenced one.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if err := e.Apply(ctx, spec); err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	locations := []cairn.ExportLocation{{URL: e.exportURL(spec), Preferred: !export.IsReadOnly(spec), ReadOnly: export.IsReadOnly(spec)}}
	if spec.Address.IsValid() {
		// The last location always names this node, so that a relay can tell when the volume moves.
		spec.Address = netip.Prefix{}
		locations = append(locations, cairn.ExportLocation{URL: e.exportURL(spec), ReadOnly: export.IsReadOnly(spec)})
	}
	return locations, nil
}

func (e *Exporter) exportURL(spec drivers.ExportSpec) string {
	scheme, host := "nbds", e.config.Host
	if e.config.TLS == nil {
		scheme = "nbd"
	}
	if spec.Address.IsValid() {
		host = spec.Address.Addr().String()
	}
	return scheme + "://" + net.JoinHostPort(host, strconv.Itoa(e.config.Port)) + "/" + export.Name(spec)
}

var errNotServed = &optionError{repErrShut, "this server may not serve the volume now: try again."}

// findLocalVolume looks up the volume that a client requests. An unauthorized client gets the same
// error as for a volume that does not exist.
func (e *Exporter) findLocalVolume(ctx context.Context, cred credential) (volumeAccess, error) {
	found := e.Find(cred.volume, cred.matches)
	switch {
	case found.Volume == nil:
		return volumeAccess{}, &optionError{repErrUnknown, "this server has no such volume for you: check its location and secret."}
	case found.Volume.CheckLeaseAndEpoch() != nil:
		return volumeAccess{}, errNotServed
	case !found.Volume.CloseAbandoned(ctx):
		return volumeAccess{}, &optionError{repErrPolicy, fmt.Sprintf("the volume has %d connections already.", export.MaxSessions)}
	}
	spec := found.Settings.Spec
	return volumeAccess{
		volume: found.Volume, level: found.Level, size: found.Settings.Size, sectorSize: spec.SectorSize,
		state: nbdclient.State{Verifier: found.Verifier, IsShared: spec.MultiAttach, CanResume: true, IsIncoming: found.Level == export.LevelIncoming},
	}, nil
}
