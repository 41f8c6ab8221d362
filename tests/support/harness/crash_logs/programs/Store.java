// Crashes in the way of its first argument, in the function of its second.
package org.example;

import java.util.*;
import java.util.logging.*;

public class Store {
    // FUNCTION
    static void NAME(String way) throws Exception {
        switch (way) {
            case "null": Objects.requireNonNull(null);
            case "library": new ArrayList<String>().iterator().next();
            case "lambda": Optional.of(way).ifPresent(text -> { throw new IllegalStateException("no entry"); });
            case "overflow": NAME(way);
            default: throw new java.io.EOFException();
        }
    }
    // END

    public static void main(String[] arguments) throws Exception {
        try {
            if (arguments[1].equals("load")) load(arguments[0]);
            apply(arguments[0]);
        } catch (java.io.IOException error) {
            if (arguments[0].equals("wrapped")) throw new RuntimeException("cannot start", error);
            Logger.getLogger("store").log(Level.SEVERE, "cannot start", error);
            System.exit(1);
        }
    }
}
