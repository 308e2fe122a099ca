// Makes a program of everything.cpp.
int main() { return 0; }
