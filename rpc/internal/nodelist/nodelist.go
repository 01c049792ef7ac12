// Package nodelist defines the gRPC metadata through which clients learn the cluster's nodes. Unlike
// a method, it costs no round trip, and is available to every role.
package nodelist

const (
	// RequestKey in the header of a unary call requests the list. Older nodes ignore it.
	RequestKey = "cairn-list-nodes"
	// ResponseKey in the trailer has one value, as host:port, for each node.
	ResponseKey = "cairn-nodes"
	// MaxNodes limits the list, because a client may connect to all of its nodes concurrently.
	MaxNodes = 32
)
