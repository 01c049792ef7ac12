// Package record is the import path that package drivers/record had in the first release.
//
// Deprecated: Use github.com/cairn-storage/cairn/drivers/record.
package record

import (
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/record"
)

// Aliases for the types of drivers/record.
type (
	Client = record.Client
	Entry  = record.Entry
	Record = record.Record
)

// Clients calls [record.Clients].
func Clients(rules []cairn.AccessRule, readOnly bool) ([]Client, error) {
	return record.Clients(rules, readOnly)
}

// Name calls [record.Name].
func Name(spec drivers.ExportSpec) string { return record.Name(spec) }

// New calls [record.New].
func New() *Record { return record.New() }

// Parse calls [record.Parse].
func Parse(text []byte) (r *Record, damage []string) { return record.Parse(text) }

// ReadFile calls [record.ReadFile].
func ReadFile(path string) ([]byte, error) { return record.ReadFile(path) }

// ReadOnly calls [record.ReadOnly].
func ReadOnly(spec drivers.ExportSpec) bool { return record.ReadOnly(spec) }

// WriteFile calls [record.WriteFile].
func WriteFile(path string, text []byte, mode os.FileMode) error {
	return record.WriteFile(path, text, mode)
}
