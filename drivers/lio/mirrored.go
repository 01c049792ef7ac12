package lio

import (
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"strings"

	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// mirroredAlias starts the alias of a disk whose device works only while its process runs.
const mirroredAlias = "mirrored"

var _ iscsi.Disconnector = (*Server)(nil)

// Disconnect implements iscsi.Disconnector. The kernel closes a target's sessions one by one, and
// waits for the requests of each. It also does not list their connections. So Disconnect resets all
// connections to the targets' portals, and the hosts of other volumes log in again.
func (s *Server) Disconnect(_ context.Context, targets []iscsi.TargetConfig) error {
	var portals []netip.AddrPort
	for _, target := range targets {
		group := portalGroupPath(target.Name)
		acls, err := s.files.List(group + "/acls")
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, initiator := range acls {
			if err := s.writeAttrs(group+"/acls/"+initiator+"/auth", setting{"password", noPassword}); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		names, err := s.files.List(group + "/np")
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, name := range names {
			if at, err := netip.ParseAddrPort(name); err == nil {
				portals = append(portals, at)
			}
		}
	}
	if len(portals) == 0 {
		return nil
	}
	return iscsi.ResetConnections(portals)
}

// removeMirroredTargets removes those of the named targets that use an iscsi.Device of an earlier
// process. Their requests wait until the devices are removed, and then fail.
func (s *Server) removeMirroredTargets(ctx context.Context, names []string) error {
	var targets []iscsi.TargetConfig
	for _, name := range names {
		if !strings.HasPrefix(name, iscsi.Prefix) {
			continue
		}
		disk, err := s.files.Target(lunPath(portalGroupPath(name)) + "/disk")
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return err
		}
		if alias, err := s.readAttr(disk + "/alias"); err != nil {
			return err
		} else if strings.HasPrefix(alias, mirroredAlias) {
			targets = append(targets, iscsi.TargetConfig{Target: iscsi.Target{Name: name}})
		}
	}
	if err := s.Disconnect(ctx, targets); err != nil {
		return err
	}
	if err := s.config.RemoveDevices(ctx); err != nil {
		return err
	}
	for _, target := range targets {
		if err := s.rememberLeftover(target.Name); err != nil {
			s.config.Logger.Error("lio: SCSI reservations that changed while Cairn was not running are lost", "target", target.Name, "error", err)
		}
		if err := s.Shut(ctx, target.Name); err != nil {
			return err
		}
	}
	return nil
}
