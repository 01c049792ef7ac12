package sandbox

import (
	"context"
	"errors"
	"net/netip"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
)

// configureResult carries the error itself, because a failed call returns no result.
type configureResult struct {
	Identity []byte
	Error    *remoteError
	Degraded bool
	Warning  bool
}

// Configure runs directory.Member.Configure in the sandbox. If the child does not respond, it
// returns the identity that it was given.
func (s *Sandbox) Configure(ctx context.Context, config directory.Config) (identity []byte, err error) {
	var result configureResult
	switch err := s.call(ctx, "configure", config, &result); {
	case err != nil:
		return config.Identity, err
	case result.Degraded:
		return result.Identity, &directory.DegradedError{Err: result.Error, Warning: result.Warning}
	case result.Error != nil:
		return result.Identity, result.Error
	}
	return result.Identity, nil
}

// Leave runs directory.Member.Leave in the sandbox.
func (s *Sandbox) Leave(ctx context.Context, config directory.Config) error {
	return s.call(ctx, "leave", config, nil)
}

// newMember connects the exporters to the security services. The caller holds c.exportersMu.
func (c *child) newMember(addresses []netip.Addr) *directory.Member {
	host := directory.Host{Name: c.settings.Hostname, Addresses: addresses, Logger: c.logger}
	host.SMB, _ = c.exporters[cairn.ProtocolSMB].(directory.Server[*samba.Domain])
	host.NFS, _ = c.exporters[cairn.ProtocolNFS].(directory.Server[ganesha.Security])
	return directory.New(host)
}

func (c *child) configure(ctx context.Context, config directory.Config) (configureResult, error) {
	c.exportersMu.RLock()
	defer c.exportersMu.RUnlock()
	identity, err := c.member.Configure(ctx, config)
	result := configureResult{Identity: identity}
	if err != nil {
		result.Error, result.Degraded = newRemoteError(err), errors.As(err, new(*directory.DegradedError))
		result.Warning = directory.IsWarning(err)
	}
	return result, nil
}

func (c *child) leave(ctx context.Context, config directory.Config) (any, error) {
	c.exportersMu.RLock()
	defer c.exportersMu.RUnlock()
	return nil, c.member.Leave(ctx, config)
}
