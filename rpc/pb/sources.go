// Package pb holds the proto files of the API. The generated code is in the packages below it.
package pb

import "embed"

// Sources contains the proto files of the public API, under their import paths. They provide the
// comments that compiled descriptors lack.
//
//go:embed cairn/v1/*.proto
var Sources embed.FS
