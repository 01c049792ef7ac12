package node

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelletier/go-toml/v2"
)

// TestReleasedConfigurationsLoad loads what each release told operators to write. Its directory in
// testdata/releases has manual.txt, with the TOML blocks of its manual, and example.toml, the file of
// its packages.
func TestReleasedConfigurationsLoad(t *testing.T) {
	list, err := os.ReadFile("../../../RELEASES")
	releases := regexp.MustCompile(`(?m)^\d\S+`).FindAllString(string(list), -1)
	if err != nil || len(releases) == 0 {
		t.Fatalf("no releases: %v", err)
	}
	for _, release := range releases {
		t.Run(release, func(t *testing.T) {
			dir := filepath.Join("testdata", "releases", release)
			manual, err := os.ReadFile(filepath.Join(dir, "manual.txt"))
			if err != nil {
				t.Fatal(err)
			}
			for _, block := range strings.Split(string(manual), "# From ")[1:] {
				source, text, _ := strings.Cut(block, "\n")
				if !strings.Contains(text, "data_dir") { // The block shows only some sections.
					text = "data_dir = \"/d\"\nlisten = \"10.0.0.1:7450\"\n" + text
				}
				if _, err := ParseConfig([]byte(text)); err != nil {
					t.Errorf("%s: %v\n%s", source, err, text)
				}
			}
			example, err := os.ReadFile(filepath.Join(dir, "example.toml"))
			if errors.Is(err, fs.ErrNotExist) && release == "0.1.0" {
				return // It had no packages.
			}
			if _, parseErr := ParseConfig(example); err != nil || parseErr != nil || !IsExample(example) {
				t.Fatalf("example: %v, %v; IsExample() = %t", err, parseErr, IsExample(example))
			}
			// Some keys exclude each other, so only the names and types of all keys are checked. A
			// section starts after two empty lines, and may repeat the one that contains it.
			for _, section := range strings.Split(string(example), "\n\n\n") {
				text := regexp.MustCompile(`(?m)^#([^ \n])`).ReplaceAllString(section, "$1")
				if err := toml.NewDecoder(strings.NewReader(text)).DisallowUnknownFields().Decode(&Config{}); err != nil {
					t.Errorf("example with all keys: %v\n%s", err, text)
				}
			}
		})
	}
}
