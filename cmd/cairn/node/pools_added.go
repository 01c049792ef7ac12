package node

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/nodepools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/settings"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// newPoolConfig returns the section that would describe an added pool in the configuration file.
func newPoolConfig(s nodepools.Spec) PoolConfig {
	c := PoolConfig{Name: s.Name, Driver: s.Driver, ReservedPercent: s.ReservedPercent, OverSubscriptionPercent: s.OverSubscriptionPercent}
	if s.Storage.MaxSize != 0 {
		c.MaxSize = strconv.FormatInt(s.Storage.MaxSize, 10) + "B"
	}
	switch s.Driver {
	case DriverZFS:
		c.ZFS = &ZFSConfig{Dataset: s.Storage.Location}
	case DriverLVM:
		group, thin, _ := strings.Cut(s.Storage.Location, "/")
		c.LVM = &LVMConfig{VolumeGroup: group, ThinPool: thin, FileSystem: s.Storage.FileSystem}
	default:
		c.Path = s.Storage.Location
	}
	return c
}

func validatePoolSpec(s nodepools.Spec) error {
	c := newPoolConfig(s)
	if err := c.validate(); err != nil {
		// The caller names the pool with its node.
		text := strings.TrimPrefix(settings.DescribeFailure(err), fmt.Sprintf("pool %q: ", s.Name))
		return fmt.Errorf("%s: %w", text, cairn.ErrInvalid)
	}
	switch {
	case s.Storage.FileSystem != "" && c.LVM == nil:
		return fmt.Errorf("filesystem: is only for driver lvm: %w", cairn.ErrInvalid)
	case c.ZFS != nil:
		return zfs.Config{Dataset: c.ZFS.Dataset}.Validate()
	}
	return nil
}

// spec returns the settings of a valid section of the configuration file.
func (p *PoolConfig) spec() nodepools.Spec {
	s := nodepools.Spec{Name: p.Name, Driver: p.Driver, ReservedPercent: p.ReservedPercent, OverSubscriptionPercent: p.OverSubscriptionPercent}
	s.Storage.MaxSize, _ = p.maxBytes()
	switch {
	case p.ZFS != nil:
		s.Storage.Location = p.ZFS.Dataset
	case p.LVM != nil:
		s.Storage.Location, s.Storage.FileSystem = strings.TrimSuffix(p.LVM.VolumeGroup+"/"+p.LVM.ThinPool, "/"), p.LVM.FileSystem
	default:
		s.Storage.Location = filepath.Clean(p.Path)
	}
	return s
}

func (c Config) poolFile() nodepools.File {
	file := nodepools.File{DataDir: c.DataDir, First: c.firstPoolSpec(), Validate: validatePoolSpec}
	for i := range c.Pools {
		file.Pools = append(file.Pools, c.Pools[i].spec())
	}
	return file
}

// WithAddedPools returns the configuration with the pools that commands have added to its node.
// After an error it returns the configuration unchanged.
func (c Config) WithAddedPools() (Config, error) {
	added, err := c.poolFile().ReadAdded()
	return c.withPools(added), err
}

func (c Config) withPools(added []nodepools.Spec) Config {
	c.Pools = slices.Clone(c.Pools)
	for _, s := range added {
		c.Pools = append(c.Pools, newPoolConfig(s))
	}
	return c
}
