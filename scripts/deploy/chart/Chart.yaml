apiVersion: v2
name: seshat
description: A distributed, Redis-compatible key-value store that loses no acknowledged write
type: application
version: 2.0.0
appVersion: 2.0.0
kubeVersion: ">= 1.26.0-0"
