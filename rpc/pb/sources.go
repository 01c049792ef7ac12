// Package pb holds the proto files of the API. The generated code is in the packages below it.
package pb

import "embed"

// Sources are the proto files of the public API, under the paths by which they import each other.
// They have the comments that compiled descriptors lack.
//
//go:embed cairn/v1/*.proto
var Sources embed.FS
