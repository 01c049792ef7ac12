package cli

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/rpc/client"
)

// isMissing reports whether path is known not to exist.
func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// findFirstAdminConfig returns the file that cluster init wrote, if this machine created the cluster
// that it belongs to and the caller is the node's user. Otherwise it returns "", and the caller
// reports the missing client configuration.
func (a *App) findFirstAdminConfig() string {
	config, err := node.LoadConfig(a.machine.configPath)
	if err != nil {
		return ""
	}
	path := node.DefaultAdminConfigPath(config.DataDir)
	if isMissing(path) {
		path = node.RestoredAdminConfigPath(config.DataDir)
	}
	if !identity.HasAdmin(config.DataDir) || isMissing(path) {
		return ""
	}
	return path
}

// findLocalRootConfig returns a configuration that reads through this machine's server, if the
// caller can read the node's key and has not named a client configuration.
func (a *App) findLocalRootConfig(f *flags) (_ client.Config, ok bool, _ error) {
	if f.config != "" || a.Getenv("CAIRN_CONFIG") != "" {
		return client.Config{}, false, nil
	}
	config, err := node.LoadConfig(a.machine.configPath)
	if err != nil {
		return client.Config{}, false, nil
	}
	// A prompt would also appear during shell completion. The command has its own deadline.
	if config, err = a.unlockWith(context.Background(), config, false); err != nil {
		return client.Config{}, false, err
	}
	_, local, err := node.LocalRootConfig(config)
	return local, err == nil, nil
}

// isLocalRoot reports whether a configuration comes from findLocalRootConfig.
func isLocalRoot(config client.Config) bool { return config.Metadata != nil }

// explainLocalRootError tells root on a node how to get the role that a command needs.
func explainLocalRootError(config client.Config, err error) error {
	if !isLocalRoot(config) || !errors.Is(err, cairn.ErrDenied) {
		return err
	}
	return &messageError{"root has no client configuration on this node, and so the role reader; to become an administrator, run: cairn cluster admin", cairn.ErrDenied}
}
