package node

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/cairn-storage/cairn/internal/block/mirror"
)

const bootIDPath = "/proc/sys/kernel/random/boot_id"

// readBootID returns a value that changes when the machine restarts, and so loses its page cache.
func readBootID() (string, error) {
	id, err := os.ReadFile(bootIDPath)
	if err != nil {
		return "", fmt.Errorf("boot ID: %w", err)
	}
	return strings.TrimSpace(string(id)), nil
}

// acceptMirrorStreams serves the primaries of this node's mirrors, until the cluster member is
// closed. The streams end with ctx.
func (n *Node) acceptMirrorStreams(ctx context.Context) {
	for {
		conn, err := n.member.AcceptMirror()
		if err != nil {
			return
		}
		go func() {
			// The primary receives the reason too, and reports it to the operator.
			if err := mirror.Accept(ctx, conn, n.actor); err != nil {
				n.logger.Debug("mirror: rejected a stream", "error", err)
			}
		}()
	}
}
