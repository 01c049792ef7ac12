package identitytest

import (
	"testing"

	"github.com/cairn-storage/cairn/cluster/identity"
)

// Deprecated: Use [Bootstrap].
func Found(t testing.TB) *identity.Identity { return Bootstrap(t) }
