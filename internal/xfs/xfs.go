// Package xfs keeps new XFS file systems mountable on nodes with older kernels.
package xfs

import (
	"context"

	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

// CompatibleOptions returns the options of mkfs.xfs that disable large extent counts, which need Linux
// 5.19, and parent pointers and exchange-range, which need 6.10. Earlier versions of xfsprogs reject
// these options, and later ones enable the features by default.
func CompatibleOptions(ctx context.Context, run tool.Runner) ([]string, error) {
	found, err := version.Tool{Name: "xfsprogs", Ask: tool.Cmd{Name: "mkfs.xfs", Args: []string{"-V"}}}.Read(ctx, run)
	if err != nil || !version.AtLeast(found, "5.19") {
		return nil, err
	}
	options := []string{"-i", "nrext64=0"}
	if version.AtLeast(found, "6.10") {
		options = append(options, "-i", "exchange=0", "-n", "parent=0")
	}
	return options, nil
}
