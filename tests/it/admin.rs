//! Admins run the mesh from their own machines.
