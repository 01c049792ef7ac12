package cairn_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestListedProtocolsHaveTraits(t *testing.T) {
	for _, format := range []cairn.Format{cairn.FormatFiles, cairn.FormatBlock} {
		for _, protocol := range cairn.Protocols(format) {
			if traits := protocol.Traits(); traits.Format != format || traits.Title == "" {
				t.Errorf("protocol %s of format %s has the traits %+v", protocol, format, traits)
			}
		}
	}
}

// TestOnlyTablesNameBlockProtocols keeps a new block protocol a row in a few tables. Other files
// test a field of cairn.Traits, or look the protocol up.
func TestOnlyTablesNameBlockProtocols(t *testing.T) {
	allowed := []string{
		// The tables.
		"protocol.go", "cmd/cairn/node/blockservers.go", "rpc/server/connection.go", "internal/connector/connector.go",
		// The protocols that OpenStack has.
		"rpc/openstack/internal/resource/capabilities.go", "cmd/cairn/internal/takeover/cinder.go",
		// Implementations of one protocol.
		"drivers/disk/", "drivers/iscsi/", "drivers/lio/", "drivers/nbd/", "drivers/tgt/", "internal/nvme/", "cmd/cairn/internal/proxmox/",
		// Test clients.
		"bench/", "chaos/", "cmd/cairn/cli/chaos.go", "cmd/cairn-demo/", "deploy/", "internal/testkit/", "systemtest/",
		"bin/", // It may have the sources of earlier releases.
	}
	var names []string
	for _, protocol := range cairn.Protocols(cairn.FormatBlock) {
		names = append(names, strconv.Quote(string(protocol)), "protocol"+string(protocol))
		allowed = append(allowed, "cmd/cairn/node/"+string(protocol)+".go")
	}
	for file := range importsByFile(t) {
		if slices.ContainsFunc(allowed, func(prefix string) bool { return strings.HasPrefix(filepath.ToSlash(file), prefix) }) {
			continue
		}
		positions := token.NewFileSet()
		parsed, err := parser.ParseFile(positions, file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(parsed, func(node ast.Node) bool {
			var text string
			switch node := node.(type) {
			case *ast.Ident:
				text = strings.ToLower(node.Name)
			case *ast.BasicLit:
				text = node.Value
			}
			if slices.Contains(names, text) {
				t.Errorf("%s: names a block protocol; use a table in docs/development/checklist-driver.md", positions.Position(node.Pos()))
			}
			return true
		})
	}
}
