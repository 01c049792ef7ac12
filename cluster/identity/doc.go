// Package identity manages a cluster's certificate authority (CA), the certificates of nodes and
// users, join tokens, and the directory in which a node stores them.
//
// A certificate identifies one subject by its only URI: cairn://node/<node id> or
// cairn://user/<name>. The cluster's own CA signs both kinds. Every node holds the CA's key, so
// that any leader can sign.
//
// In a locked directory, each file with a key is encrypted; see [Lock].
//
// The package does not use Raft or open connections, and it does not decide membership. A valid
// certificate proves a name; the replicated state determines whether that name still belongs to the
// cluster.
package identity
