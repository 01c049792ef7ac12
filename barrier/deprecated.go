package barrier

// Deprecated: Use [Session].
type Place = Session
