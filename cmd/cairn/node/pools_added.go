package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// addedPoolsFile, in the data directory, lists the pools that commands have added.
const addedPoolsFile = "added-pools.json"

// poolSettings holds the settings of a pool that a command can choose. It is the format of
// addedPoolsFile.
type poolSettings struct {
	Name, Driver                             string
	Storage                                  cairn.PoolStorage
	ReservedPercent, OverSubscriptionPercent int64
}

// config returns the section that would describe the pool in the configuration file.
func (s poolSettings) config() PoolConfig {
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

func (s poolSettings) validate() error {
	c := s.config()
	if err := c.validate(); err != nil {
		// The caller names the pool with its node.
		text := strings.TrimPrefix(describeFailure(err), fmt.Sprintf("pool %q: ", s.Name))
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

// settings returns the settings of a valid section of the configuration file.
func (p *PoolConfig) settings() poolSettings {
	s := poolSettings{Name: p.Name, Driver: p.Driver, ReservedPercent: p.ReservedPercent, OverSubscriptionPercent: p.OverSubscriptionPercent}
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

// readAddedPools returns the added pools. Those whose name the configuration file has too are shadowed.
func readAddedPools(config Config) (added, shadowed []poolSettings, _ error) {
	path := filepath.Join(config.DataDir, addedPoolsFile)
	switch data, err := os.ReadFile(path); {
	case errors.Is(err, fs.ErrNotExist):
		if added, err = readFormerAddedPools(config.DataDir); err != nil {
			return nil, nil, err
		}
	case err != nil:
		return nil, nil, fmt.Errorf("added pools: %w", err)
	default:
		err = json.Unmarshal(data, &added)
		for _, s := range added {
			if err == nil {
				err = s.validate()
			}
		}
		if err != nil {
			return nil, nil, fmt.Errorf("%s: is damaged (%v); move it away, start the server, and add its pools again: %w", path, err, cairn.ErrCorrupt)
		}
	}
	isInFile := func(s poolSettings) bool { return config.findPool(s.Name) != nil }
	shadowed = slices.DeleteFunc(slices.Clone(added), func(s poolSettings) bool { return !isInFile(s) })
	return slices.DeleteFunc(added, isInFile), shadowed, nil
}

// readFormerAddedPools returns the added pools that a node had before it lost its data directory.
// A rejoin and a restore store the cluster's records of them in the node's identity.
func readFormerAddedPools(dataDir string) (added []poolSettings, err error) {
	id, err := cluster.LoadIdentity(dataDir)
	if errors.Is(err, cairn.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	for _, p := range id.Pools {
		if p.Storage.IsAdded {
			added = append(added, poolSettings{p.Name, p.Driver, p.Storage, p.ReservedPercent, p.OverSubscriptionPercent})
		}
	}
	return added, nil
}

func writeAddedPools(dataDir string, added []poolSettings) error {
	data, err := json.MarshalIndent(added, "", "  ")
	if err == nil {
		err = record.WriteFile(filepath.Join(dataDir, addedPoolsFile), append(data, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("store the node's pools: %w", err)
	}
	return nil
}

// WithAddedPools returns the configuration with the pools that commands have added to its node.
// After an error it returns the configuration unchanged.
func (c Config) WithAddedPools() (Config, error) {
	added, _, err := readAddedPools(c)
	return c.withPools(added), err
}

func (c Config) withPools(added []poolSettings) Config {
	c.Pools = slices.Clone(c.Pools)
	for _, s := range added {
		c.Pools = append(c.Pools, s.config())
	}
	return c
}
