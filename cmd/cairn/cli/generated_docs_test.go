package cli

import (
	"flag"
	"os"
	"testing"

	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

// TestGeneratedConfigurationDocsAreUpToDate checks that the generated configuration reference and
// example file are up to date. -rewrite regenerates them.
func TestGeneratedConfigurationDocsAreUpToDate(t *testing.T) {
	for file, want := range map[string]string{
		"../../../docs/configuration.md":      node.ConfigurationPage(),
		"../../../deploy/packages/cairn.toml": node.ExampleConfiguration(),
	} {
		if flag.Lookup("rewrite").Value.String() == "true" {
			if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
			continue
		}
		if got, err := os.ReadFile(file); err != nil || string(got) != want {
			t.Errorf("%s: is out of date (%v); run: go test ./cmd/cairn/cli -run Configuration -rewrite", file, err)
		}
	}
}
