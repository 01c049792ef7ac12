package iscsitest

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

// Deprecated: Use [CompareWithBareDisk].
func Compare(t *testing.T, volume cairn.ExportLocation, bare string, one, two cairn.AccessRule) {
	CompareWithBareDisk(t, volume, bare, one, two)
}
