// Command overlay turns this module's `// failpoint: NAME` comments into calls. It writes the
// result to copies that `go build -overlay` compiles instead of the sources. Run it in the module
// root:
//
//	go run ./chaos/failpoint/overlay                  # lists the failpoints
//	go run ./chaos/failpoint/overlay bin/.failpoints  # also writes the copies and overlay.json there
//
// The directory name starts with a dot so that the go command ignores it.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

func main() {
	if err := generateOverlay(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func generateOverlay(args []string) error {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	sources, err := findSources(root)
	if err != nil {
		return err
	}
	points, err := listFailpoints(sources)
	if err != nil {
		return err
	}
	for _, point := range points {
		fmt.Println(point)
	}
	if len(args) == 0 {
		return nil
	}
	return writeOverlay(root, args[0], sources)
}

// listFailpoints returns the sorted failpoint names. It rejects duplicates, which a test could not
// tell apart.
func listFailpoints(sources []source) ([]string, error) {
	var points []string
	for _, s := range sources {
		points = append(points, s.points...)
	}
	slices.Sort(points)
	for i := 1; i < len(points); i++ {
		if points[i] == points[i-1] {
			return nil, fmt.Errorf("failpoint %s: is defined twice", points[i])
		}
	}
	return points, nil
}

func writeOverlay(root, dir string, sources []source) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	replace := map[string]string{}
	for _, s := range sources {
		copied := filepath.Join(dir, filepath.FromSlash(s.path))
		if err := os.MkdirAll(filepath.Dir(copied), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(copied, s.text, 0o644); err != nil {
			return err
		}
		replace[filepath.Join(root, filepath.FromSlash(s.path))] = copied
	}
	data, err := json.MarshalIndent(map[string]any{"Replace": replace}, "", "\t")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "overlay.json"), append(data, '\n'), 0o644)
}
