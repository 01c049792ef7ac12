package lio

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/cairn-storage/cairn"
)

// iserHBASuffix is the hbaSuffix of a server with Config.IsISER.
const iserHBASuffix = "_3261"

// enableISER adds an RDMA listener to a portal. The kernel would add another one for each write.
func (s *Server) enableISER(portal string) error {
	if enabled, err := s.readAttr(portal + "/iser"); err != nil || enabled == "1" {
		return err
	}
	err := s.writeAttrs(portal, setting{"iser", "1"})
	if errors.Is(err, syscall.EINVAL) {
		return fmt.Errorf("the kernel has no target for iSER; try: modprobe ib_isert: %w", cairn.ErrNotSupported)
	}
	return err
}

// CheckListen returns an error if the kernel cannot listen on the server's addresses. The kernel
// listens only while it has a target, so CheckListen creates and removes one that stays disabled.
func (s *Server) CheckListen(ctx context.Context) error {
	name := s.prefix + "check"
	group := portalGroupPath(name)
	err := errors.Join(s.ensureDir(path.Dir(group)), s.ensureDir(group))
	if err == nil {
		err = s.ensurePortals(group)
	}
	return errors.Join(err, s.Shut(ctx, name))
}

// RDMAInterfaces returns the sorted names of the network interfaces that have an RDMA device. sys is
// the root of sysfs.
func RDMAInterfaces(sys fs.FS) ([]string, error) {
	// InfiniBand and iWARP have their interfaces on the same adapter.
	names, err := fs.Glob(sys, "class/infiniband/*/device/net/*")
	if err != nil {
		return nil, err
	}
	for i := range names {
		names[i] = path.Base(names[i])
	}
	// RoCE names an interface for each address, which includes bonds, VLANs and Soft-RoCE.
	entries, err := fs.Glob(sys, "class/infiniband/*/ports/*/gid_attrs/ndevs/*")
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		switch name, err := fs.ReadFile(sys, entry); {
		case err == nil:
			names = append(names, strings.TrimSpace(string(name)))
		case !errors.Is(err, syscall.EINVAL): // The entry is unused.
			return nil, err
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}
