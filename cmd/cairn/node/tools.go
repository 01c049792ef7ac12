package node

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

// versionTimeout limits the version query of one tool.
const versionTimeout = 5 * time.Second

// Tools returns the storage tools that the configuration needs.
func Tools(config Config) []version.Tool {
	var tools []version.Tool
	uses := func(driver string) bool {
		return slices.ContainsFunc(config.Pools, func(p PoolConfig) bool { return p.Driver == driver })
	}
	if uses(DriverZFS) {
		tools = append(tools, version.ZFS())
	}
	if uses(DriverLVM) {
		tools = append(tools, version.LVM())
	}
	if uses(DriverBtrfs) {
		tools = append(tools, version.Btrfs())
	}
	if len(config.Backups) > 0 {
		tools = append(tools, version.Restic())
	}
	if config.SMB != nil {
		tools = append(tools, version.Samba(samba.DefaultConfig().Binary))
	}
	if config.NFS == nil && config.SMB == nil {
		return tools
	}
	runsNFS := func(server string) bool {
		return config.NFS != nil && config.NFS.Server == server || ShareServerNFS(config) == server
	}
	if runsNFS(NFSKernel) {
		tools = append(tools, version.NFSUtils())
	}
	if runsNFS(NFSGanesha) {
		tools = append(tools, version.Ganesha(ganesha.DefaultConfig().Binary))
	}
	return append(tools, version.NFTables())
}

// logStorageToolVersions logs the version of each storage tool. An untested version causes a
// warning, but is still used.
func logStorageToolVersions(ctx context.Context, tools []version.Tool, run tool.Runner, logger *slog.Logger) {
	for _, one := range tools {
		ctx, cancel := context.WithTimeout(ctx, versionTimeout)
		found, err := one.Read(ctx, run)
		cancel()
		switch note := one.Note(found); {
		case err != nil:
			logger.Warn("cannot determine the version of a storage tool", "tool", one.Name, "error", err)
		case note != "":
			logger.Warn("storage tool was not tested with Cairn", "tool", one.Name, "version", found, "tested", one.Tested, "note", note)
		default:
			logger.Info("storage tool", "tool", one.Name, "version", found, "tested", one.Tested)
		}
	}
}
