package support

import "google.golang.org/protobuf/proto"

// Deprecated: Use [RedactedJSONLines].
func Lines[M proto.Message](messages []M) ([]byte, error) { return RedactedJSONLines(messages) }

// Deprecated: Use [ReadRedactedLog].
func Log(path string) ([]byte, error) { return ReadRedactedLog(path) }
